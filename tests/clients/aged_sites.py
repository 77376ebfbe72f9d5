"""Provides the data of a gateway that has run for a year, and checks the answers of its copies with DuckDB.

  aged_sites.py age WEIR   creates the data directory `aged-1`, and prints the start of its last month
  aged_sites.py compare    compares `answers-N.json` with DuckDB over `published.csv` and the aged readings
"""
import json
import pathlib
import sys

import duckdb

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from life import aging  # noqa: E402
from life.gateways import Addresses, Site  # noqa: E402

QUESTIONS = [
    "SELECT site, key, COUNT(*) AS n, MIN(value) AS low, MAX(value) AS high, SUM(value) AS total FROM sensors GROUP BY ALL",
    "SELECT site, ms, serial, frame FROM sites, old WHERE key = 'old-readings/7' AND ms >= {month}",
    "SELECT site, key, COUNT(*) AS n, MAX(serial) AS newest FROM sites, old "
    "WHERE key LIKE 'old-meter/%' AND serial % 3 = 0 GROUP BY ALL",
]
BEGAN = pathlib.Path("began_at")


def last_month(began_at):
    return (began_at + aging.YEAR_SECONDS - 30 * aging.DAY_SECONDS) * 1000


def age(weir):
    addresses = Addresses()
    site = Site("gateway", 1, weir, pathlib.Path.cwd(), addresses)
    began_at = aging.install(site, addresses).began_at
    site.gateways[0].data.rename("aged-1")
    BEGAN.write_text(str(began_at))
    print(last_month(began_at))


def compare():
    began_at, database = int(BEGAN.read_text()), duckdb.connect()
    with open("old.json", "w") as file:
        for series in aging.LARGE, aging.METER:
            for offset in range(series.count):
                ms, key, value = series.reading(offset, began_at)
                fields = json.loads(value)
                print(json.dumps({"ms": ms, "key": key.decode(), "serial": fields["serial"], "frame": fields["frame"]}), file=file)
    database.sql("CREATE TABLE old AS FROM 'old.json'")
    database.sql("CREATE TABLE sensors AS FROM read_csv('published.csv', header=false, names=['site', 'key', 'value'])")
    database.sql("CREATE TABLE sites AS SELECT DISTINCT site FROM sensors")
    for number, question in enumerate(QUESTIONS):
        expected = sorted(database.sql(question.format(month=last_month(began_at))).fetchall())
        with open(f"answers-{number}.json") as file:
            found = sorted(tuple(json.loads(line).values()) for line in file)
        if found != expected or not found:
            sys.exit(f"{question}: {len(found)} rows instead of {len(expected)}: {str(set(found) ^ set(expected)):.2000}")
    print(f"{database.sql('SELECT COUNT(*) FROM sites').fetchall()[0][0]} sites match")


{"age": age, "compare": compare}[sys.argv[1]](*sys.argv[2:])
