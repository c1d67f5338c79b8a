"""A program with SQLAlchemy's ORM: what it stores it finds again, and the schema too."""

import datetime as dt
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pytest
from sqlalchemy import (
    JSON,
    CheckConstraint,
    Column,
    DateTime,
    Engine,
    ForeignKey,
    MetaData,
    Numeric,
    String,
    Table,
    UniqueConstraint,
    create_engine,
    delete,
    func,
    insert,
    inspect,
    select,
    update,
)
from sqlalchemy.dialects.sqlite import insert as upsert
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    joinedload,
    mapped_column,
    relationship,
    selectinload,
)


class Base(DeclarativeBase):
    pass


user_tag = Table(
    "user_tag",
    Base.metadata,
    Column("user_id", ForeignKey("user.id", ondelete="CASCADE"), primary_key=True),
    Column("tag_id", ForeignKey("tag.id"), primary_key=True),
)


class User(Base):
    __tablename__ = "user"
    id: Mapped[int] = mapped_column(primary_key=True)
    email: Mapped[str] = mapped_column(String(100), unique=True)
    active: Mapped[bool] = mapped_column(default=True)
    agreed: Mapped[bool | None]
    created: Mapped[dt.datetime] = mapped_column(DateTime, server_default=func.now())
    born: Mapped[dt.date | None]
    wakes: Mapped[dt.time | None]
    balance: Mapped[Decimal | None] = mapped_column(Numeric(10, 2))
    notes: Mapped[dict[str, Any] | None] = mapped_column(JSON)
    photo: Mapped[bytes | None]
    score: Mapped[float | None]
    orders: Mapped[list[Order]] = relationship(back_populates="user", cascade="all")
    tags: Mapped[list[Tag]] = relationship(secondary=user_tag)


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    user_id: Mapped[int] = mapped_column(ForeignKey("user.id", ondelete="CASCADE"), index=True)
    amount: Mapped[Decimal] = mapped_column(Numeric(10, 2))
    user: Mapped[User] = relationship(back_populates="orders")
    __table_args__ = (
        CheckConstraint("amount >= 0", name="positive"),
        UniqueConstraint("user_id", "amount", name="once"),
    )


class Tag(Base):
    __tablename__ = "tag"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(String(20, collation="NOCASE"), unique=True)


@pytest.fixture
def engine(addresses: list[str], database: str) -> Iterator[Engine]:
    engine = create_engine(f"dqlite://{addresses[0]}/{database}")
    Base.metadata.create_all(engine)
    Base.metadata.create_all(engine)  # the second time it finds the tables
    yield engine
    engine.dispose()


def test_values_and_related_rows_come_back(engine: Engine) -> None:
    full: dict[str, Any] = {
        "email": "änn@example.org",
        "active": True,
        "agreed": False,
        "created": dt.datetime(2026, 12, 21, 3, 4, 5, 678901),
        "born": dt.date(1999, 12, 31),
        "wakes": dt.time(6, 30, 0, 5),
        "balance": Decimal("1234.56"),
        "notes": {"a": [1, 2, {"ü": None}], "n": 1.5},
        "photo": bytes(range(256)) * 10,
        "score": 0.1 + 0.2,
    }
    with Session(engine) as session, session.begin():
        orders = [Order(amount=Decimal("9.99")), Order(amount=Decimal(5))]
        session.add(User(**full, orders=orders, tags=[Tag(name="vip")]))
        session.add(User(email="bob", active=False))
    related = selectinload(User.orders), joinedload(User.tags)
    with Session(engine) as session:
        found = session.scalars(select(User).options(*related).order_by(User.id)).unique().all()
        assert {name: getattr(found[0], name) for name in full} == full
        assert sorted(order.amount for order in found[0].orders) == [5, Decimal("9.99")]
        assert [tag.name for tag in found[0].tags] == ["vip"]
        assert found[1].active is False
        assert [getattr(found[1], name) for name in list(full)[4:]] == [None] * 6
        assert found[1].agreed is None
        assert found[1].created.year >= 2026
        assert session.scalar(select(User.notes["n"].as_float()).where(User.id == 1)) == 1.5


def test_constraints_are_kept_and_told(engine: Engine) -> None:
    with Session(engine) as session, session.begin():
        session.add(User(email="bob"))
    for statement, words in [
        (insert(User).values(email="bob"), "UNIQUE constraint failed: user.email"),
        (insert(Order).values(user_id=999, amount=1), "FOREIGN KEY constraint failed"),
        (insert(Order).values(user_id=1, amount=-1), "CHECK constraint failed: positive"),
    ]:
        with pytest.raises(IntegrityError, match=re.escape(words)), engine.begin() as connection:
            connection.execute(statement)
    with Session(engine) as session:
        assert session.scalar(select(func.count()).select_from(User)) == 1


def test_savepoints_take_back_what_is_theirs(engine: Engine) -> None:
    with Session(engine) as session, session.begin():
        session.add(User(email="kept"))
        session.flush()
        with pytest.raises(IntegrityError), session.begin_nested():
            session.add(User(email="lost"))
            session.flush()
            session.execute(insert(User).values(email="kept"))
        with session.begin_nested():
            session.add(User(email="inner"))
            session.flush()
            inner = session.begin_nested()
            session.add(User(email="undone"))
            session.flush()
            inner.rollback()
    with Session(engine) as session:
        assert sorted(session.scalars(select(User.email))) == ["inner", "kept"]


def test_deletes_reach_the_rows_that_refer(engine: Engine) -> None:
    with Session(engine) as session, session.begin():
        session.add(User(email="bob", orders=[Order(amount=Decimal(1))]))
    with engine.begin() as connection:
        connection.execute(delete(User))
    with Session(engine) as session:
        assert session.scalar(select(func.count()).select_from(Order)) == 0


def test_the_schema_can_be_read_back(engine: Engine) -> None:
    found = inspect(engine)
    assert set(found.get_table_names()) == {"user", "orders", "tag", "user_tag"}
    foreign = found.get_foreign_keys("orders")[0]
    assert (foreign["referred_table"], foreign["options"]) == ("user", {"ondelete": "CASCADE"})
    assert found.get_indexes("orders")[0]["name"] == "ix_orders_user_id"
    assert found.get_unique_constraints("orders")[0]["name"] == "once"
    assert found.get_check_constraints("orders")[0]["name"] == "positive"
    reflected = MetaData()
    reflected.reflect(engine)
    assert str(reflected.tables["user"].c.balance.type) == "NUMERIC(10, 2)"
    Base.metadata.drop_all(engine)
    assert inspect(engine).get_table_names() == []


def test_many_rows_are_written_and_read(engine: Engine) -> None:
    with Session(engine) as session, session.begin():
        rows = [{"email": f"m{n}", "score": n / 7} for n in range(1000)]
        assert len(set(session.scalars(insert(User).returning(User.id), rows))) == 1000
    with engine.begin() as connection:
        rows = [{"email": f"x{n}"} for n in range(200)]
        assert connection.execute(insert(User), rows).rowcount == 200
        change = update(User).where(User.email.like("x%")).values(active=False)
        assert connection.execute(change).rowcount == 200
    with Session(engine) as session:
        query = select(User).where(User.active).execution_options(yield_per=100)
        assert sum(1 for _ in session.execute(query)) == 1000
    with engine.begin() as connection:
        for name in ["vip", "VIP"]:
            row = upsert(Tag).values(name=name)
            connection.execute(row.on_conflict_do_update(["name"], set_={"name": name}))
        assert connection.scalars(select(Tag.name)).all() == ["VIP"]


def test_a_statement_may_have_thousands_of_parameters(engine: Engine) -> None:
    rows = [{"email": f"m{n}", "score": n / 3, "photo": bytes([n % 256])} for n in range(2000)]
    with engine.begin() as connection:
        connection.execute(insert(User).values(rows))
        emails = [row["email"] for row in rows[::2]]
        query = select(User.score, User.photo).where(User.email.in_(emails)).order_by(User.id)
        found = connection.execute(query).all()
    assert [tuple(row) for row in found] == [(row["score"], row["photo"]) for row in rows[::2]]
