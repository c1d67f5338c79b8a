"""The backend, with the models of the example."""

import copy
import datetime
import decimal
import os
import subprocess
import uuid
import zoneinfo
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import dj_database_url
import django
import environ  # type: ignore[import-untyped]
import pytest
import ringlite
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import IntegrityError, OperationalError, connection, models, transaction
from django.db.models import functions
from django.db.models.expressions import RawSQL
from django.db.utils import ConnectionHandler
from django.test.utils import CaptureQueriesContext
from django.utils import timezone
from harness import Cluster

settings.configure(
    DATABASES={"default": {"ENGINE": "ringlite.django"}},
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    INSTALLED_APPS=["polls"],
    TIME_ZONE="America/New_York",
)
django.setup()

from polls.models import Choice, Question  # noqa: E402 - models need the settings

# Daylight saving time began in New York half an hour earlier.
MOMENT = datetime.datetime(2024, 3, 10, 7, 30, 15, 123456, datetime.UTC)


@pytest.fixture
def choice(cluster: Cluster, database: str) -> Iterator[Choice]:
    connection.settings_dict.update(HOST=cluster.addresses, NAME=database)
    call_command("migrate", verbosity=0)
    question = Question.objects.create(text="Tea or coffee?", published=MOMENT)
    yield Choice.objects.create(question=question, text="Tea")
    connection.close()


def backend(**entry: Any) -> Any:
    return ConnectionHandler({"default": {"ENGINE": "ringlite.django", **entry}})["default"]


def texts() -> list[str]:
    return list(Choice.objects.order_by("id").values_list("text", flat=True))


def add(text: str) -> None:
    Choice.objects.create(question_id=1, text=text)


def test_settings() -> None:
    arguments = backend(HOST="a, b:8,[::1]", PORT=7, NAME="db").get_connection_params()
    assert arguments == {"directory": "ringlite://a:7,b:8,[::1]:7/db"}
    assert backend(HOST="a:7").get_connection_params() == {"directory": "ringlite://a:7/main.db"}
    for entry in ({"NAME": "db"}, {"OPTIONS": {"directory": "data"}}):
        with pytest.raises(ImproperlyConfigured, match="needs either HOST"):
            backend(**entry).get_connection_params()


@pytest.mark.parametrize("parse", [dj_database_url.parse, environ.Env.db_url_config])
@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("u:p%40+@a,b:7/db", {"directory": "ringlite://u:p%40%2B@a:7,b:7/db"}),
        ("[::1]:7/", {"directory": "ringlite://[::1]:7/main.db"}),
        ("a?timeout=2.5", {"directory": "ringlite://a/main.db", "timeout": 2.5}),
        ("/?host=a:7,b:8&tls_ca=ca", {"directory": "ringlite://a:7,b:8/main.db", "tls_ca": "ca"}),
        ("/db?directory=data", {"directory": "data", "database": "db"}),
    ],
)
def test_a_database_url(parse: Any, url: str, expected: dict[str, object]) -> None:
    dj_database_url.register("ringlite", "ringlite.django")
    assert backend(**parse(f"ringlite://{url}")).get_connection_params() == expected


def test_a_password_never_becomes_the_user() -> None:
    arguments = backend(HOST="127.0.0.1:1", NAME="db", PASSWORD="secret").get_connection_params()
    assert arguments == {"directory": "ringlite://:secret@127.0.0.1:1/db"}
    with pytest.raises(ringlite.ProgrammingError, match="both a user and a password"):
        ringlite.connect(**arguments)


def test_an_embedded_node(tmp_path: Path) -> None:
    options = {"directory": tmp_path, "init_command": "PRAGMA recursive_triggers = ON"}
    embedded = backend(NAME="shop", OPTIONS=options)
    assert embedded.cursor().execute("PRAGMA recursive_triggers").fetchone() == (1,)
    embedded.close()


def test_tls_passwords_and_dbshell(secured: dict[str, str]) -> None:
    login = {"USER": secured["user"], "PASSWORD": secured["password"]}
    remote = backend(HOST=secured["address"], NAME="x", OPTIONS={"tls_ca": secured["ca"]}, **login)
    remote.cursor().execute("CREATE TABLE shelf (item)")
    remote.close()
    command, variables = remote.client.settings_to_cmd_args_env(remote.settings_dict, [".tables"])
    assert b"shelf" in subprocess.check_output(
        command, executable=os.environ["RINGLITE"], env=os.environ | variables
    )


@pytest.mark.usefixtures("choice")
def test_a_rebuild_keeps_child_rows_and_foreign_keys() -> None:
    call_command("migrate", "polls", "0001", verbosity=0)
    call_command("migrate", verbosity=0)
    assert texts() == ["Tea"]
    with pytest.raises(IntegrityError), transaction.atomic():
        Choice.objects.create(question_id=9, text="Orphan")
    assert texts() == ["Tea"]


@pytest.mark.usefixtures("choice")
def test_two_rebuilds_in_one_migration_keep_child_rows() -> None:
    with connection.schema_editor() as editor:
        for model in (Choice, Question):
            field = model._meta.get_field("text")
            assert isinstance(field, models.Field)
            optional = copy.copy(field)
            optional.null = True
            editor.alter_field(model, field, optional)
            editor.alter_field(model, optional, field)
    assert texts() == ["Tea"]


@pytest.mark.usefixtures("choice")
def test_a_failed_migration_leaves_nothing() -> None:
    with pytest.raises(OperationalError), connection.schema_editor() as editor:
        editor.delete_model(Choice)
        editor.create_model(Question)
    assert texts() == ["Tea"]


@pytest.mark.usefixtures("choice")
def test_a_migration_that_loses_its_transaction_leaves_its_block(cluster: Cluster) -> None:
    with pytest.raises(OperationalError) as raised, connection.schema_editor() as editor:
        editor.delete_model(Choice)
        with cluster.leader_killed():
            pass
    assert isinstance(raised.value.__cause__, ringlite.RetryableError)
    assert not connection.in_atomic_block
    assert texts() == ["Tea"]
    with pytest.raises(IntegrityError):
        Choice.objects.create(question_id=9, text="Orphan")


@pytest.mark.usefixtures("choice")
def test_a_failed_loaddata_keeps_foreign_keys_on(tmp_path: Path) -> None:
    fixture = tmp_path / "invalid.json"
    fixture.write_text('[{"model": "polls.question", "pk": 2, "fields": {"text": "No date"}}]')
    with pytest.raises(IntegrityError, match="Could not load"):
        call_command("loaddata", fixture)
    with pytest.raises(IntegrityError):
        Choice.objects.create(question_id=9, text="Orphan")


@pytest.mark.usefixtures("choice")
def test_savepoints() -> None:
    with transaction.atomic():
        add("kept")
        with pytest.raises(IntegrityError), transaction.atomic():
            add("undone")
            Choice.objects.update(votes=-1)
    transaction.set_autocommit(False)
    with transaction.atomic():
        add("never committed")
    transaction.rollback()
    transaction.set_autocommit(True)
    assert texts() == ["Tea", "kept"]


def test_concurrent_transactions_do_not_conflict(choice: Choice) -> None:
    def vote(_: int) -> None:
        with transaction.atomic():
            current = Choice.objects.select_for_update().get()
            current.votes += 1
            current.save()
        connection.close()

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(vote, range(30)))
    choice.refresh_from_db()
    assert choice.votes == 30


@pytest.mark.usefixtures("choice")
def test_a_failover_aborts_the_whole_transaction(cluster: Cluster) -> None:
    with pytest.raises(OperationalError), transaction.atomic():
        add("lost")
        with (
            pytest.raises(OperationalError) as raised,
            transaction.atomic(),
            cluster.leader_killed(),
        ):
            add("failed")
        assert isinstance(raised.value.__cause__, ringlite.RetryableError)
        add("after the ignored error")
    # The outer block fails even if it has no further statement.
    with pytest.raises(OperationalError), transaction.atomic():
        add("lost")
        with pytest.raises(KeyError), transaction.atomic():
            with cluster.leader_killed():
                pass
            raise KeyError
    add("retried")
    assert texts() == ["Tea", "retried"]


@pytest.mark.usefixtures("choice")
def test_a_failover_after_an_inner_rollback_fails_the_outer_block(cluster: Cluster) -> None:
    def kill_before_release(execute: Any, sql: str, *rest: Any) -> Any:
        if sql.startswith("RELEASE"):
            with cluster.leader_killed():
                pass
        return execute(sql, *rest)

    with pytest.raises(OperationalError), transaction.atomic():
        add("lost")
        wrapper = connection.execute_wrapper(kill_before_release)
        with wrapper, pytest.raises(KeyError), transaction.atomic():
            raise KeyError
    assert texts() == ["Tea"]


@pytest.mark.usefixtures("choice")
def test_dates_and_time_zones() -> None:
    questions = Question.objects
    assert questions.get(published__hour=3, published__week_day=1).published == MOMENT
    with timezone.override("Pacific/Honolulu"):
        assert questions.filter(published__date="2024-03-09", published__quarter=1).exists()
    midnight = datetime.datetime(2024, 3, 10, tzinfo=zoneinfo.ZoneInfo("America/New_York"))
    assert list(questions.datetimes("published", "day")) == [midnight]
    day = datetime.timedelta(days=1)
    assert questions.values_list(
        models.F("published") + day,
        models.F("published") - models.Value(MOMENT - day),
        functions.TruncTime("published"),
    ).get() == (MOMENT + day, day, datetime.time(3, 30, 15, 123456))


@pytest.mark.usefixtures("choice")
def test_a_datetime_column_with_another_output_field_has_a_value() -> None:
    stored = MOMENT.replace(tzinfo=None)
    assert Question.objects.values_list(
        models.ExpressionWrapper(models.F("published"), models.DateField()),
        models.ExpressionWrapper(models.F("published"), models.TimeField()),
        models.ExpressionWrapper(models.Value(None), models.DateField()),
        functions.Cast("published", models.DateField()),
    ).get() == (stored, stored.time(), None, stored.date())


@pytest.mark.usefixtures("choice")
def test_raw_sql_is_converted_by_declared_types() -> None:
    stored = MOMENT.replace(tzinfo=None)
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE kinds (a bool, b date, c time, d datetime, e text)")
        row: Any = (True, stored.date(), stored.time(), stored, "2024-03-10")
        inserted = cursor.execute("INSERT INTO kinds VALUES (%s, %s, %s, %s, %s) RETURNING *", row)
        assert inserted.fetchall() == [row]
        assert repr(cursor.execute("SELECT * FROM kinds").fetchall()) == repr([row])
    questions: Any = Question.objects
    raw = questions.raw("SELECT id, published, published AS again FROM polls_question")[0]
    assert (raw.published, raw.again) == (MOMENT, stored)
    assert questions.extra(select={"again": "published"}).get().again == stored
    assert questions.annotate(again=RawSQL("published", [])).get().again == stored


def test_the_orm_does_not_ask_for_declared_types(
    choice: Choice, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("ringlite._converters.declared_types")
    add("Coffee")
    choice.votes = models.F("votes") + 1
    choice.save()
    assert texts() == ["Tea", "Coffee"]
    assert Choice.objects.distinct().count() == 2
    assert Choice.objects.exists()
    assert Question.objects.all().delete()[0] == 3


@pytest.mark.usefixtures("choice")
def test_regex_lookups_and_functions() -> None:
    assert Question.objects.filter(text__regex=r"^Tea\b.*\?$", text__iregex="COFFEE").exists()
    assert not Question.objects.filter(text__regex="^tea").exists()
    assert Question.objects.filter(text__regex=r"(?<=co)(f)\1").exists()
    assert Choice.objects.values_list(
        functions.Reverse("text"),
        functions.LPad("text", 4, models.Value("*")),
        functions.Power(models.F("id") + 1, 3),
        models.Value(decimal.Decimal("1.5")),
        models.Value(uuid.UUID(int=1)),
    ).get() == ("aeT", "*Tea", 8, decimal.Decimal("1.5"), uuid.UUID(int=1))
    assert Choice.objects.aggregate(spread=models.StdDev("votes")) == {"spread": 0}


def test_queries_with_more_values_than_a_statement_has_parameters(choice: Choice) -> None:
    assert Choice.objects.filter(pk__in=range(40_000, 0, -1)).get() == choice
    # Each object needs 63 parameters.
    choices = Choice.objects.bulk_create(Choice(question_id=1, text="x") for _ in range(600))
    for one in choices:
        one.votes = models.Func(
            *[0.5] * 59, 1.0, function="max", output_field=models.IntegerField()
        )
    assert Choice.objects.bulk_update(choices, ["votes"]) == 600
    assert Choice.objects.filter(votes=1).count() == 600


@pytest.mark.usefixtures("choice")
def test_iterator_streams_beyond_the_buffer_limit() -> None:
    Choice.objects.bulk_create(Choice(question_id=1, text="x") for _ in range(699))
    blob = models.Func(100_000, function="zeroblob", output_field=models.BinaryField())
    size = 0
    for key, value in Choice.objects.values_list("id", blob).iterator(chunk_size=50):
        size += len(value)
        if key == 699:
            Question.objects.update(text="written while iterating")
    assert size == 70_000_000


@pytest.mark.usefixtures("choice")
def test_placeholders_and_the_query_log() -> None:
    with CaptureQueriesContext(connection) as log, connection.cursor() as cursor:
        assert cursor.execute("SELECT '%s'").fetchone() == ("%s",)
        assert list(cursor.execute("SELECT %s, '%%s'", ["it's"])) == [("it's", "%s")]
        assert cursor.execute("SELECT %(a)s, 7 %% 4", {"a": b"\xff"}).fetchone() == (b"\xff", 3)
        increments: Any = iter([[1], [2]])
        cursor.executemany("UPDATE polls_choice SET votes = votes + %s", increments)
        assert cursor.rowcount == 2
    assert [query["sql"] for query in log][1:3] == ["SELECT 'it''s', '%s'", "SELECT X'FF', 7 % 4"]
