//! The values of expressions.

use super::Query;

const RECORD: &str = r#"{"n": 7, "x": -2.5, "s": "Süd/7", "t": "12.5", "on": true, "Temp": 3,
    "a": {"b": [10, {"c": "deep"}], "q\"": 1}, "nothing": null}"#;

#[track_caller]
fn check(cases: &[(&str, &str)]) {
    for (expression, expected) in cases {
        let mut query = Query::new(&format!("SELECT {expression} AS v FROM t"));
        query.add(1_800_000_000, "plant/line1/temp", RECORD);
        assert_eq!(
            query.results,
            [format!("plant/line1/temp {{\"v\":{expected}}}")],
            "{expression}"
        );
    }
}

#[test]
fn arithmetic_never_truncates_overflows_or_fails() {
    check(&[
        ("1 + 2 * 3 - -n", "14"),
        ("(1 + 2) * 3 % 5", "4"),
        ("n / 2", "3.5"),
        ("n / 0", "null"),
        ("n % 0", "null"),
        ("t * 2", "25.0"),
        ("s + 1", "null"),
        ("9223372036854775807 + n", "9.223372036854776e+18"),
        ("1e308 * 10", "null"),
        ("ROUND(x)", "-3"),
        ("ROUND(1.256, 2)", "1.26"),
        ("ROUND(1250, -2)", "1300"),
        ("FLOOR(x) + CEIL(x) + ABS(x) + SIGN(x)", "-3.5"),
        ("SQRT(x)", "null"),
        ("POWER(2, 10) + LOG10(100) + LN(EXP(0))", "1026.0"),
    ]);
}

#[test]
fn a_string_is_ordered_as_text_beside_a_field() {
    check(&[
        ("CAST(n AS STRING) < s", "true"),
        ("CAST(n AS STRING) BETWEEN t AND s", "true"),
        ("GREATEST(SUBSTRING(s, 5), s)", "\"Süd/7\""),
        ("CAST(t AS STRING) > n", "true"),
        ("t > '9'", "true"),
    ]);
}

#[test]
fn conditions_have_three_values() {
    check(&[
        ("missing > 1", "null"),
        ("s > 1", "null"),
        ("t > 9", "true"),
        ("missing > 1 OR `on`", "true"),
        ("missing > 1 AND `on`", "null"),
        ("missing > 1 AND NOT `on`", "false"),
        ("nothing IS NULL AND n IS NOT NULL", "true"),
        ("n BETWEEN 7 AND 8 AND n NOT BETWEEN 1 AND 6", "true"),
        ("n IN (1, NULL)", "null"),
        ("n NOT IN (1, 7)", "false"),
        ("CASE WHEN n > 7 THEN 'high' WHEN n = 7 THEN 'ok' END", "\"ok\""),
        ("CASE n WHEN 1 THEN 1 ELSE 2 END", "2"),
        ("COALESCE(missing, NULLIF(n, 7), GREATEST(x, NULL, 1), 9)", "1"),
        ("ROWTIME >= '2027-01-15 08:00' AND ROWTIME < '2027-01-15T10:00:01+02:00'", "true"),
    ]);
}

#[test]
fn text_is_counted_in_characters() {
    check(&[
        ("LEN(s)", "5"),
        ("UCASE(s) || n", "\"SÜD/77\""),
        ("s || missing", "null"),
        ("CONCAT(s, missing, '''')", "\"Süd/7'\""),
        ("SUBSTRING(s, 2, 2)", "\"üd\""),
        ("SUBSTRING(s, -1)", "\"7\""),
        ("INSTR(s, '/')", "4"),
        ("REPLACE(s, 'ü', 'ue')", "\"Sued/7\""),
        ("s LIKE 'S_d%7' AND s NOT LIKE '%8' AND s LIKE '%%' AND '' NOT LIKE '_'", "true"),
        ("'aXbXc' LIKE '%X_'", "true"),
        ("MQTT_TOPIC(2) || MQTT_TOPIC(-1)", "\"line1temp\""),
        ("MQTT_TOPIC(4)", "null"),
        ("CAST(x AS INT)", "-2"),
        ("CAST(s AS DOUBLE)", "null"),
        ("CAST(1 AS BOOLEAN)", "true"),
        ("FORMAT_TIMESTAMP(ROWTIME)", "\"2027-01-15T08:00:00.000Z\""),
        ("HOUR(ROWTIME) * 10 + DAYOFWEEK(PARSE_TIMESTAMP('2027-01-15'))", "85"),
    ]);
}

#[test]
fn fields_are_found_at_any_depth_and_in_any_case() {
    check(&[
        ("temp", "3"),
        ("a.b[1]", "10"),
        ("t.a->b[-1]->c", "\"deep\""),
        ("a['q\"']", "1"),
        ("a->b[3]", "null"),
        ("EXTRACTJSONFIELD(ROWVALUE, '$.a.b[1].c')", "\"deep\""),
        ("ARRAY_LENGTH(a->b)", "2"),
        ("a->b", r#"[10, {"c": "deep"}]"#),
    ]);
}

#[test]
fn text_cannot_grow_without_bound() {
    let nested =
        (0..30).fold("s".to_string(), |inner, _| format!("REPLACE({inner}, '7', '77777777')"));
    check(&[(&nested, "null")]);
}

#[test]
fn times_are_read_in_any_unit_pattern_and_zone() {
    for arguments in [
        "1798718400",
        "'1798718400.0'",
        "1798718400000",
        "1798718400000000",
        "1798718400000000000",
        "20261231120000",
        "202612311200",
        "20261231120000000",
        "1798718400, 'SECONDS'",
        "'12/31/26 7:00 am', 'M/d/yy h:mm a', 'America/New_York'",
        "'31 Dec 2026 17:30:00.0+0530', 'dd MMM yyyy HH:mm:ss.SZ', 'Europe/Berlin'",
    ] {
        check(&[(&format!("PARSE_TIMESTAMP({arguments})"), "1798718400000")]);
    }
    check(&[
        ("n + 1798718400 BETWEEN '2026-12-31' AND ROWTIME", "true"),
        ("PARSE_TIMESTAMP('31.02.2026', 'dd.MM.yyyy')", "null"),
        ("FORMAT_TIMESTAMP(1782907200, 'EEE ''at'' HH:mmXXX', 'CET')", "\"Wed at 14:00+02:00\""),
        ("HOUR(ROWTIME, '-03:30') + HOUR(CONVERT_TZ(ROWTIME, 'UTC', 'Asia/Tokyo'))", "21"),
    ]);
}

#[test]
fn bytes_bits_and_nested_values_are_built_and_taken_apart() {
    check(&[
        ("1 << 16 | 2 << 8 | 0xFF & ~1 + 1", "66303"),
        ("BITXOR(n, 2) >> 1", "2"),
        ("COALESCE(x & 1, 1 << 64)", "null"),
        ("ENCODE('0x01 FF', 'hex', 'base64')", "\"Af8=\""),
        ("UINT_FROM_BYTES(TO_BYTES('Af8', 'base64'), 'LITTLE_ENDIAN')", "65281"),
        ("DOUBLE_FROM_BYTES(TO_BYTES('199a4366', 'hex'), 'WORD_SWAPPED')", "230.1"),
        ("LEN(CONCAT(TO_BYTES(s, 'utf8'), TO_BYTES('abc', 'hex')))", "6"),
        ("STRUCT(a := ARRAY[1], m := MAP(n := ARRAY[]))", r#"{"a":[1],"m":{"7":[]}}"#),
        ("CAST(1.256 AS DECIMAL(4, 2))", "1.26"),
    ]);
}
