"""One task that delivers through DBOS (`pip install dbos`), in turns with the suite `pair`."""

import csv
import itertools
import os
import statistics
import subprocess
import time
from pathlib import Path

import sqlalchemy as sa
from dbos import DBOS, SetWorkflowID, SQLAlchemyDatasource

ROOT = Path(__file__).resolve().parent.parent
SERVER = sa.make_url(os.environ.get("IDEM_TEST_POSTGRES", "postgres://postgres@127.0.0.1/postgres"))
NAME = f"idem_bench_{os.getpid()}"
MESSAGES = 100


def idem_rate():
    command = ["cargo", "run", "--quiet", "--release", "-p", "idem-benches", "--", "pair", "postgres"]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"IDEM_BENCH_ROUNDS": "1"}, check=True, capture_output=True)
    rows = csv.DictReader((ROOT / "target/benches/pair-postgres.csv").read_text().splitlines())
    return next(float(row["messages_per_s"]) for row in rows if row["contender"] == "idem on a pool")


def compare(url):
    DBOS(config={"name": "bench", "system_database_url": url, "log_level": "ERROR"})
    source = SQLAlchemyDatasource.create(url)
    with source.engine.begin() as connection:
        connection.execute(sa.text("CREATE TABLE accounts (id int PRIMARY KEY, credits bigint)"))
        connection.execute(sa.text("INSERT INTO accounts VALUES (1, 0)"))

    @source.transaction(isolation_level="READ COMMITTED")
    def credit():
        update = sa.text("UPDATE accounts SET credits = credits + 1 WHERE id = 1 RETURNING credits")
        return source.sql_session().scalar(update)

    @DBOS.workflow()
    def handle():
        return credit()

    def dbos_rate():
        started = time.perf_counter()
        for number in itertools.islice(numbers, MESSAGES):
            with SetWorkflowID(f"{number:032}"):
                assert handle() == number
        return MESSAGES / (time.perf_counter() - started)

    DBOS.launch()
    numbers = itertools.count(1)
    dbos_rate()
    ratios = [idem_rate() / dbos_rate() for _ in range(7)]
    print(f"idem on a pool against DBOS: {statistics.median(ratios):.1f} ({min(ratios):.1f} to {max(ratios):.1f})")


with sa.create_engine(SERVER.set(drivername="postgresql+psycopg"), isolation_level="AUTOCOMMIT").connect() as admin:
    admin.execute(sa.text(f"CREATE DATABASE {NAME}"))
    try:
        compare(SERVER.set(drivername="postgresql", database=NAME).render_as_string(hide_password=False))
    finally:
        DBOS.destroy()
        admin.execute(sa.text(f"DROP DATABASE {NAME} WITH (FORCE)"))
