//! Scripts, and the errors of wrong statements.

use super::super::plan::Mode;
use super::super::sql::{parse, split};
use super::planned;

#[test]
fn a_script_is_split_outside_quotes_and_comments() {
    let script = "\u{feff}-- a;\r\nSELECT ';' FROM `a;b`;; /* ; */\r\n  \
                  SHOW QUERIES -- end;\r;\nSELECT 'open;";
    let pieces = split(script)
        .into_iter()
        .map(|it| (it.text, it.start.line, it.start.column, it.is_terminated));
    let expected = [
        ("SELECT ';' FROM `a;b`", 2, 1, true),
        ("SHOW QUERIES", 3, 3, true),
        ("SELECT 'open;", 5, 1, false),
    ];
    assert_eq!(pieces.collect::<Vec<_>>(), expected);
}

#[test]
fn every_kind_of_statement_parses() {
    let script =
        "select t.*, 1 one from gw1.home-2nd t since 1.5h emit on change by 2 % or every '1 min';
        CREATE TABLE IF NOT EXISTS d (id INT PRIMARY KEY, p DECIMAL(4, 2), s STRUCT<a ARRAY<INT>>)
            WITH (kafka_topic='d', partitions=2);
        CREATE STREAM s WITH (CLOCK='RECORDS') AS SELECT * FROM t SINCE NOW LATE INTO t.late;
        DROP TABLE IF EXISTS d DELETE TOPIC; LIST STREAMS; DESCRIBE s EXTENDED; EXPLAIN s;
        EXPLAIN SELECT * FROM t; PAUSE ALL; RESUME QUERY s; PAUSE query; PAUSE table-7;
        ALTER QUERY s OWNER TO device-7";
    let pieces = split(script);
    assert_eq!(pieces.len(), 13);
    for piece in pieces {
        parse(piece).unwrap_or_else(|error| panic!("{}: {error}", piece.text));
    }
}

#[test]
fn an_error_has_the_line_the_column_and_the_nearest_word() {
    for (sql, position, words) in [
        ("SELCT * FROM t", (1, 1), "did you mean SELECT?"),
        ("SELECT key FORM t", (1, 12), "did you mean FROM?"),
        ("SELECT key\r\n  FROM t WHER value > 1", (2, 10), "did you mean WHERE?"),
        ("SELECT 'ü' FROM t WHERE x LIKES 1", (1, 27), "did you mean LIKE?"),
        ("SELECT AVG(x) FROM t WINDOW TUMBLNG (SIZE 1 MINUTE)", (1, 29), "did you mean TUMBLING?"),
        ("SELECT AVG(x) FROM t WINDOW SESSION (1 MINUETS)", (1, 40), "did you mean MINUTES?"),
        ("SELECT AVRG(x) FROM t", (1, 8), "did you mean AVG?"),
        ("SELECT barr FROM pumps", (1, 8), "did you mean bar?"),
        ("SELECT CAST(x AS DUBLE) FROM t", (1, 18), "did you mean DOUBLE?"),
        ("SELECT x FROM t WHERE", (1, 22), "the statement ends here"),
        ("SELECT x FROM t WHERE key = 'a", (1, 29), "not closed"),
        ("SELECT x FROM t WHERE key = ‘a’", (1, 29), "typographic"),
        ("SELECT limit FROM t", (1, 8), "write `limit`"),
        ("SELECT x FROM plant/line1", (1, 15), "FROM sensors WHERE key = 'plant/line1'"),
        ("SELECT x FROM plant/+/temp LIMIT 1", (1, 15), "WHERE key LIKE 'plant/%/temp'"),
        ("SELECT x FROM t WHERE x + 1 || 'a'", (1, 23), "expected a condition"),
        ("SELECT is_on + 1 FROM pumps", (1, 8), "expected a number"),
        ("SELECT x FROM pumps WHERE bar > 'high'", (1, 33), "expected a number"),
        ("SELECT x, MAX(y) FROM t GROUP BY key", (1, 8), "x must be in GROUP BY"),
        ("SELECT x FROM t WHERE MAX(y) > 1", (1, 23), "is an aggregate"),
        ("SELECT MAX(x) FROM t EMIT FINAL", (1, 27), "no result is ever final"),
        ("SELECT x FROM t LIMIT 1", (1, 23), "takes no LIMIT"),
        ("SELECT value FROM a JOIN b ON a.key = b.key", (1, 8), "ambiguous"),
        ("SELECT x FROM t JOIN pumps p ON t.key = p.id", (1, 17), "add a time"),
        ("SELECT x FROM t JOIN devices d ON t.key = d.site", (1, 17), "= d.id"),
        ("SELECT COUNT(*) FROM devices", (1, 22), "cannot be aggregated"),
        ("SELECT DS18B20-1.Temperature FROM t", (1, 16), "in backticks"),
        ("SELECT ROWTIME - 1 HOUR FROM t", (1, 20), "a duration is not supported"),
        ("SELECT 1 FROM t ANTI JOIN u ON key = u.key", (1, 17), "ANTI is not supported"),
        ("SELECT SUM(x) OVER () FROM t", (1, 15), "OVER is not supported"),
        ("SELECT LAG(x) OVER (ORDER BY y) FROM t", (1, 30), "only ROWTIME"),
        ("SELECT HOUR(x, 'Berlin') FROM t", (1, 16), "unknown time zone"),
        ("SELECT PARSE_TIMESTAMP(x, 'yyyy-mm-dd') FROM t", (1, 27), "MM is the month"),
        ("SELECT INT_FROM_BYTES(key) FROM t", (1, 23), "use TO_BYTES"),
    ] {
        let error = planned(sql, Mode::Table).unwrap_err();
        let found = error.position.map(|at| (at.line, at.column));
        assert!(found == Some(position) && error.message.contains(words), "{sql}: {error}");
    }
}

#[test]
fn long_lists_are_accepted_and_deep_or_huge_statements_rejected() {
    let many = |part: &str, separator: &str| vec![part; 1_000].join(separator);
    let long = format!("SELECT {} FROM t WHERE {}", many("x", " + "), many("x = 1", " OR "));
    planned(&long, Mode::Table).unwrap();
    let alias = format!("SELECT {} AS a FROM t WHEN {} > 0", many("x", "+"), many("a", "+"));
    for (sql, words) in [
        (format!("SELECT {}1 FROM t", "(".repeat(10_000)), "nested more than 64"),
        (format!("SELECT {}x FROM t", "NOT ".repeat(10_000)), "nested more than 64"),
        (format!("SELECT {}x FROM t", "CASE ".repeat(10_000)), "nested more than 64"),
        (format!("SELECT {} FROM t", many("x", ",")), "at most 256 columns"),
        (format!("SELECT '{}' FROM t", "x".repeat(1 << 20)), "longer than 64 KiB"),
        (alias, "too large"),
        (format!("SELECT x FROM t GROUP BY {}", many("x", ",")), "at most 32 expressions"),
    ] {
        let error = planned(&sql, Mode::Table).unwrap_err();
        assert!(error.message.contains(words), "{error}");
    }
}
