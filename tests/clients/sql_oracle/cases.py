"""Random queries, each with the DuckDB query that gives the same rows.

DuckDB has no dead bands or alarms. For those it supplies each key's rows in order, and a few lines
of Python apply the manual's rule to them.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass

from expressions import Expr, Expressions, form, same

Rows = list[dict]
# The declared stream `typed` is another view of the topic `a`.
DECLARATIONS = """
CREATE STREAM typed (id BIGINT, n INT, x DOUBLE, s STRING, digits STRING, ok BOOLEAN, dev BIGINT,
  stale BOOLEAN, pos STRUCT<floor INT>, samples ARRAY<INT>) WITH (KAFKA_TOPIC='a', VALUE_FORMAT='JSON');
CREATE TABLE registry (id STRING PRIMARY KEY, site STRING, gain DOUBLE) WITH (KAFKA_TOPIC='devices');
"""


@dataclass
class Case:
    weir: str
    duck: str
    kind: str = "STREAM"
    # Turns DuckDB's rows into the expected ones.
    fold: Callable[[Rows], Rows] = list
    # If set, a result replaces the previous one with the same record key and these columns.
    replaces: tuple[str, ...] | None = None
    is_ordered: bool = False
    # A query that has to be created first, as (name, SELECT).
    upstream: tuple[str, str] | None = None


def columns(named: dict[str, Expr]) -> Expr:
    weir = (e.weir if e.weir == name else f"{e.weir} AS {name}" for name, e in named.items())
    return Expr(", ".join(weir), ", ".join(f'{e.duck} AS "{name}"' for name, e in named.items()))


def clocked(rows: str, groups: str) -> str:
    """Adds `seen`: the latest time so far of each row's record key within its group."""
    return f"(SELECT *, MAX(rowtime) OVER (PARTITION BY key, {groups} ORDER BY rowoffset) AS seen FROM {rows})"


def joinable(topic: str, column: str, grace_ms: int) -> str:
    return f"(SELECT * FROM {clocked(topic, column)} WHERE {column} IS NULL OR rowtime >= seen - {grace_ms})"


class Cases:
    """Draws queries. DuckDB's variable `horizon` is the time from which windows stay open."""

    def __init__(self, rng: random.Random, is_persistent: bool) -> None:
        self._rng = rng
        self._is_persistent = is_persistent
        self._plain = Expressions(rng)
        self._upstreams = 0

    def draw(self, count: int) -> list[Case]:
        """Takes the kinds of query in turn, so that a short run has all of them."""
        kinds = [
            self.projection, self.tumbling, self.hopping, self.session, self.totals,
            self.table_join, self.stream_join, self.dead_band, self.alarm, self.silence,
            self.stream_join, self.window_alarm, self.joined_window, self.paired_window,
            *([self.chain, self.changes] if self._is_persistent else [self.top, self.projection]),
        ]
        return [kinds[number % len(kinds)]() for number in range(count)]

    def projection(self) -> Case:
        named = {f"c{n}": self._plain.any(self._rng.randint(1, 3)) for n in range(6)}
        selected = columns({"key": same("key"), "id": same("id"), **named})
        where = self._filter(self._plain)
        return Case(
            f"SELECT {selected.weir} FROM {self._source()} WHERE {where.weir}",
            f"SELECT {selected.duck} FROM a WHERE {where.duck}",
        )

    def top(self) -> Case:
        value, where = self._plain.number(2), self._filter(self._plain)
        order = f"ORDER BY v {self._rng.choice(['ASC', 'DESC'])}, id LIMIT {self._rng.randint(1, 40)}"
        text = f"SELECT id, {{0}} AS v FROM a WHERE ({{0}}) IS NOT NULL AND ({{1}}) {order}"
        both = form(text, None, value, where)
        return Case(both.weir, both.duck, is_ordered=True)

    def totals(self) -> Case:
        groups, where = self._groups(), self._filter(self._plain)
        selected = columns(groups | self._aggregates(self._plain, "rowtime"))
        text = f"SELECT {{}} FROM a WHERE {{}} GROUP BY {', '.join(g.weir for g in groups.values())}"
        duck = f"SELECT {selected.duck} FROM a WHERE {where.duck} GROUP BY ALL"
        replaces = () if self._is_persistent else None
        return Case(text.format(selected.weir, where.weir), duck, "TABLE", replaces=replaces)

    def tumbling(self) -> Case:
        return self._aggregation(self._source(), "a", hops=1)

    def hopping(self) -> Case:
        return self._aggregation(self._source(), "a", self._rng.randint(2, 4))

    def changes(self) -> Case:
        case = self._aggregation("a", "a", self._rng.randint(1, 2), may_have_having=False, leaves_open=False)
        case.weir += " EMIT CHANGES"
        case.replaces = ("windowstart",)
        return case

    def chain(self) -> Case:
        """Aggregates the results of another query, which always passes the closing records on."""
        self._upstreams += 1
        name, where = f"upstream{self._upstreams}", self._filter(self._plain)
        passes = form("key LIKE 'end%' OR (NOT stale AND ({}))", None, where)
        case = self._aggregation(name, f"(SELECT * FROM a WHERE {passes.duck})", hops=1)
        fields = self._rng.choice(["*", "key, id, n, x, s, digits, ok, dev, pos, samples"])
        case.upstream = name, f"SELECT {fields} FROM a WHERE {passes.weir}"
        return case

    def session(self) -> Case:
        gap, (grace, grace_ms) = self._rng.choice([500, 1000, 3000]), self._grace()
        groups, where = self._groups(), self._filter(self._plain)
        selected = columns(groups | self._aggregates(self._plain, "rowtime"))
        by = ", ".join(group.duck for group in groups.values())
        weir = f"""SELECT {selected.weir} FROM a WHERE {where.weir}
            WINDOW SESSION ({gap} MILLISECONDS{grace and ", " + grace})
            GROUP BY {", ".join(group.weir for group in groups.values())}"""
        duck = f"""
            WITH marked AS (
                SELECT *, rowtime - LAG(rowtime) OVER (PARTITION BY {by} ORDER BY rowtime) AS pause
                FROM {clocked(f"a WHERE {where.duck}", by)} WHERE rowtime >= seen - {grace_ms}),
            numbered AS (
                SELECT *, COUNT(*) FILTER (pause > {gap}) OVER (PARTITION BY {by} ORDER BY rowtime) AS nth
                FROM marked)
            SELECT {selected.duck}, MIN(rowtime) AS windowstart, MAX(rowtime) AS windowend
            FROM numbered GROUP BY {by}, nth HAVING windowend < getvariable('horizon')"""
        return Case(weir, duck, "TABLE")

    def table_join(self) -> Case:
        expressions = Expressions(self._rng, ("r.",))
        named = {"id": same("r.id"), "site": same("d.site"), "v": same("r.x * d.gain")}
        selected, where = columns(named | {"c": expressions.any(2)}), self._filter(expressions)
        join = self._lookup("r")
        return Case(
            f"SELECT {selected.weir} FROM a r {join.weir} WHERE {where.weir}",
            f"SELECT {selected.duck} FROM a r {join.duck} WHERE {where.duck}",
        )

    def joined_window(self) -> Case:
        sited = "(SELECT a.*, d.site AS place FROM a {} devices d ON a.dev::VARCHAR = d.key)"
        aggregates = self._aggregates(Expressions(self._rng, ("r.",)), "r.rowtime")
        selected, join = columns({"g0": same("d.site"), **aggregates}), self._lookup("r")
        window, windowed = self._fixed_windows(clocked(sited.format(join.duck.split(" devices")[0]), "place"), hops=1)
        duck = f"""SELECT {selected.duck}, windowstart, windowend FROM {windowed} r {join.duck}
            WHERE r.rowtime < getvariable('horizon') GROUP BY ALL"""
        return Case(f"SELECT {selected.weir} FROM a r {join.weir} {window} GROUP BY d.site", duck, "TABLE")

    def stream_join(self) -> Case:
        rng, expressions = self._rng, Expressions(self._rng, ("l.", "r."))
        kind, within = rng.choice(["INNER", "LEFT", "RIGHT", "FULL"]), rng.choice([0, 500, 1000, 3000])
        grace, grace_ms = self._grace()
        on = rng.choice(["l.key = r.key", "r.dev = l.dev", "l.key = r.key AND l.x < r.x"])
        named = {"l_id": same("l.id"), "r_id": same("r.id"), "c": expressions.any(2)}
        lookup = self._lookup("l") if rng.random() < 0.3 else same("")
        selected = columns(named | ({"site": same("d.site")} if lookup.weir else {}))
        where = self._filter(expressions)
        weir = f"""SELECT {selected.weir} FROM a l {kind} JOIN b r WITHIN {within} MILLISECONDS {grace}
            ON {on} {lookup.weir} WHERE {where.weir}"""
        key = "dev" if "dev" in on else "key"
        left, right = (joinable(topic, key, grace_ms) for topic in "ab")
        # The last unmatched rows still wait for a partner, unless a NULL key rules one out.
        duck = f"""SELECT {selected.duck} FROM {left} l {kind} JOIN {right} r
            ON {on} AND ABS(l.rowtime - r.rowtime) <= {within} {lookup.duck}
            WHERE ({where.duck}) AND (l.id + r.id IS NOT NULL OR COALESCE(l.{key}, r.{key}) IS NULL
                OR COALESCE(l.rowtime, r.rowtime) < getvariable('horizon'))"""
        return Case(weir, duck)

    def paired_window(self) -> Case:
        """A pair has the later of its times, and reaches its window however long the join held it."""
        kind, (grace, grace_ms) = self._rng.choice(["INNER", "FULL"]), self._grace()
        selected = "COALESCE(l.key, r.key) AS g0, COUNT(*) AS total, COUNT(r.id) AS c0, SUM(l.x * r.n) AS c1"
        weir = f"""SELECT {selected} FROM a l {kind} JOIN b r WITHIN 2 SECONDS {grace} ON l.key = r.key
            WINDOW TUMBLING (SIZE 5 SECONDS{grace and ", " + grace}) GROUP BY COALESCE(l.key, r.key)"""
        left, right = (joinable(topic, "key", grace_ms) for topic in "ab")
        duck = f"""SELECT {selected}, GREATEST(l.rowtime, r.rowtime) // 5000 * 5000 AS windowstart,
                windowstart + 5000 AS windowend
            FROM {left} l {kind} JOIN {right} r ON l.key = r.key AND ABS(l.rowtime - r.rowtime) <= 2000
            WHERE GREATEST(l.rowtime, r.rowtime) < getvariable('horizon') GROUP BY ALL"""
        return Case(weir, duck, "TABLE")

    def dead_band(self) -> Case:
        rng = self._rng
        band, is_percent = rng.choice([(0, False), (2.5, False), (8, False), (50, True)])
        every_ms = rng.choice([None, 2000, 5000])
        value = rng.choice(["x", "n", "pos.floor"])
        clause = f"BY {band}{' PERCENT' * is_percent}" if band else ""
        clause += f" OR EVERY {every_ms // 1000} SECONDS" if every_ms else ""

        def has_changed(last: dict, row: dict) -> bool:
            if every_ms and abs(row["t"] - last["t"]) >= every_ms:
                return True
            if row["v"] is None or last["v"] is None or row["v"] == last["v"]:
                return row["v"] != last["v"]
            return abs(row["v"] - last["v"]) >= (abs(last["v"]) * band / 100 if is_percent else band)

        def fold(rows: Rows) -> Rows:
            last, emitted = {}, []
            for row in rows:
                if row["key"] not in last or has_changed(last[row["key"]], row):
                    last[row["key"]] = row
                    emitted.append(row)
            return emitted

        select = f"SELECT key, {value} AS v, ROWTIME AS t, ROWOFFSET AS o FROM {rng.choice('ac')}"
        return Case(f"{select} EMIT ON CHANGE {clause}", f"{select} ORDER BY rowoffset", fold=fold)

    def alarm(self) -> Case:
        clause, conditions, fold = self._alarm(self._rng.choice(["x", "x + n"]))
        duck = f"SELECT key, id, {conditions} FROM a ORDER BY rowoffset"
        return Case(f"SELECT key, id FROM a {clause}", duck, fold=fold)

    def window_alarm(self) -> Case:
        window, windowed = self._fixed_windows(clocked("a", "key"), hops=1)
        clause, conditions, fold = self._alarm("MAX(x)")
        duck = f"""SELECT key, COUNT(*) AS c, windowstart, windowend, {conditions} FROM {windowed}
            WHERE rowtime < getvariable('horizon') GROUP BY ALL ORDER BY windowstart"""
        return Case(f"SELECT key, COUNT(*) AS c FROM a {window} GROUP BY key {clause}", duck, "TABLE", fold)

    def silence(self) -> Case:
        limit, clears = self._rng.choice([2500, 6500]), self._rng.random() < 0.5
        source = "FROM c WHERE key NOT LIKE 'end%'"
        weir = f"SELECT key, id {source} WHEN SILENT FOR {limit} MILLISECONDS{' WITH CLEAR' * clears}"
        duck = f"""SELECT key, id{", true AS alarm" * clears} {source} QUALIFY
            COALESCE(LEAD(rowtime) OVER (PARTITION BY key ORDER BY rowoffset) - rowtime > {limit}, true)"""
        if clears:
            duck += f""" UNION ALL SELECT key, id, false {source} QUALIFY
                rowtime - LAG(rowtime) OVER (PARTITION BY key ORDER BY rowoffset) > {limit}"""
        return Case(weir, duck)

    def _alarm(self, value: str) -> tuple[str, str, Callable[[Rows], Rows]]:
        """Returns Weir's clause, DuckDB's columns for its conditions, and the fold over those."""
        rng = self._rng
        raises, clears = f"{value} > {rng.randint(8, 15)}", rng.random() < 0.5
        until = rng.choice([None, f"{value} < {rng.randint(0, 8)}"])

        def fold(rows: Rows) -> Rows:
            raised, emitted = set(), []
            for row in rows:
                starts, ends = row.pop("starts"), row.pop("ends")
                if ends if row["key"] in raised else starts:
                    raised ^= {row["key"]}
                    if clears:
                        emitted.append(row | {"alarm": row["key"] in raised})
                    elif row["key"] in raised:
                        emitted.append(row)
            return emitted

        clause = f"WHEN {raises}{f' UNTIL {until}' if until else ''}{' WITH CLEAR' * clears}"
        return clause, f"{raises} AS starts, {until or f'NOT ({raises})'} AS ends", fold

    def _aggregation(
        self, source: str, rows: str, hops: int, may_have_having: bool = True, leaves_open: bool = True
    ) -> Case:
        groups, where = self._groups(), self._filter(self._plain)
        selected = columns(groups | self._aggregates(self._plain, "rowtime"))
        by = ", ".join(group.duck for group in groups.values())
        window, windowed = self._fixed_windows(clocked(f"{rows} WHERE {where.duck}", by), hops)
        weir = f"SELECT {selected.weir} FROM {source} WHERE {where.weir} {window}"
        weir += f" GROUP BY {', '.join(group.weir for group in groups.values())}"
        duck = f"SELECT {selected.duck}, windowstart, windowend FROM {windowed} WHERE ({where.duck})"
        duck += " AND rowtime < getvariable('horizon')" * leaves_open + " GROUP BY ALL"
        if may_have_having and self._rng.random() < 0.4:
            having = self._plain.having()
            weir, duck = f"{weir} HAVING {having.weir}", f"{duck} HAVING {having.duck}"
        return Case(weir, duck, "TABLE")

    def _fixed_windows(self, relation: str, hops: int) -> tuple[str, str]:
        """Returns Weir's clause, and a relation with a row for each record and open window."""
        advance, (grace, grace_ms) = self._rng.choice([1000, 2000, 3500, 7000]), self._grace()
        # A window's size need not be a multiple of its advance.
        size = advance * hops - (self._rng.choice([0, 500]) if hops > 1 else 0)
        options = [f"SIZE {size} MILLISECONDS", f"ADVANCE BY {advance} MILLISECONDS" * (hops > 1), grace]
        window = f"WINDOW {'HOPPING' if hops > 1 else 'TUMBLING'} ({', '.join(filter(None, options))})"
        windowed = f"""(
            SELECT *, (rowtime // {advance} - hop) * {advance} AS windowstart, windowstart + {size} AS windowend
            FROM {relation}, range({hops}) hops(hop) WHERE rowtime < windowend AND seen < windowend + {grace_ms})"""
        return window, windowed

    def _grace(self) -> tuple[str, int]:
        """Only a query over stored records can have a grace period inside the data's disorder."""
        seconds = self._rng.choice([12, 20] if self._is_persistent else [None, 0, 1, 2, 12])
        return ("", 10**12) if seconds is None else (f"GRACE PERIOD {seconds} SECONDS", seconds * 1000)

    def _groups(self) -> dict[str, Expr]:
        others = [same("dev"), same("s"), same("ok"), same("n % 3"), same("LEN(s)")]
        if self._rng.random() < 0.5:
            return {"key": same("key")}
        return {f"g{n}": group for n, group in enumerate(self._rng.sample(others, self._rng.randint(1, 2)))}

    def _aggregates(self, expressions: Expressions, time: str) -> dict[str, Expr]:
        return {"total": same("COUNT(*)")} | {f"c{n}": expressions.aggregate(time) for n in range(4)}

    def _filter(self, expressions: Expressions) -> Expr:
        """Draws a condition that lets at least a third of the records pass."""
        return form("{} % 3 = 0 OR {}", None, expressions.column("id"), expressions.condition(3))

    def _lookup(self, alias: str) -> Expr:
        kind = self._rng.choice(["JOIN", "LEFT JOIN"])
        table, key = self._rng.choice([("devices", "key"), ("registry", "id")])
        weir = f"{kind} {table} d ON {alias}.dev = d.{key}"
        return Expr(weir, f"{kind} devices d ON {alias}.dev::VARCHAR = d.key")

    def _source(self) -> str:
        return self._rng.choice(["a", "a", "typed"])
