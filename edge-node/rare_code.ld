/* Keeps code that many gateways never run apart from the rest, each feature in one piece. Linux reads and maps a
 * program 64 KiB at a time and more, so such code takes memory wherever it stands between functions that run.
 * The patterns are parts of mangled names, and the first match counts; an outdated one costs memory and nothing else. */
SECTIONS {
  .text.rare : {
    /* Exceptions from the patterns below: every gateway runs these. */
    *(.text.*raw_vec* .text.*drop_in_place* .text.*3cli8dispatch* .text.*3cli10configured* .text.*below_zero*)
    *(.text.*4http5guard* .text.*4http5start* .text.*4http4node* .text.*4ring4hmac* .text.*4ring6digest*)
    *(.text.*4ring8polyfill* .text.*10coordinate* .text.*_coordinator* .text.*coordinators_clock* .text.*own_answer*)
    /* Sorting and rebalancing B-trees, once for each type; backtraces. */
    *(.text.*insertion_sort* .text.*insert_tail* .text.*driftsort_main* .text.*ipnsort*)
    *(.text.*5drift4sort*)
    *(.text.*5slice4sort*)
    *(.text.*BalancingContext* .text.*5btree3fix* .text.*5btree5split* .text.*5btree6append*)
    *(.text.*gimli4read* .text.*addr2line4* .text.*backtrace_rs* .text.*core..fmt..Debug*)
    /* Commands other than `weir serve`; the console; TLS; mirrors; sites; groups; transactions. */
    *(.text.*4weir3cli* .text.*4weir4demo* .text.*help_template* .text.*clap_builder5error*)
    *(.text.*4weir4http* .text.*weir..http* .text.*serde_json*)
    *(.text.*rustls* .text.*webpki* .text.*rcgen* .text.*4weir3tls* .text.*4ring*)
    *(.text.*6mirror* .text.*..mirror* .text.*miniz_oxide* .text.*regex_lite* .text.*bridge8compress*)
    *(.text.*6client8consumer* .text.*6client7produce* .text.*6client5group* .text.*8retry_as* .text.*3net6retain*)
    *(.text.*4peer* .text.*PhantomData* .text.*2de7Visitor*)
    *(.text.*weir_core5group* .text.*weir_core..group* .text.*wire..group* .text.*streams_group* .text.*coordinators* .text.*..offsets*)
    *(.text.*txn* .text.*..quotas* .text.*6shares* .text.*..share* .text.*4node5admin*)
  }
}
INSERT AFTER .text;
