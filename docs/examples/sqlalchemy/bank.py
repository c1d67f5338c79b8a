"""Transfers between accounts, which survive a failover.

export DATABASE_URL='ringlite:///bank?host=host1:9001&host=host2:9001&host=host3:9001'
alembic upgrade head
python bank.py
"""

import os
import uuid

import ringlite
from sqlalchemy import CheckConstraint, Engine, ForeignKey, create_engine, select
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

ATTEMPTS = 5


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    __table_args__ = (CheckConstraint("balance >= 0", name="no_overdraft"),)

    name: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


class Transfer(Base):
    __tablename__ = "transfers"

    key: Mapped[uuid.UUID] = mapped_column(primary_key=True)
    payer: Mapped[str] = mapped_column(ForeignKey("accounts.name", ondelete="CASCADE"))
    payee: Mapped[str] = mapped_column(ForeignKey("accounts.name", ondelete="CASCADE"))
    amount: Mapped[int]


def transfer(engine: Engine, payer: str, payee: str, amount: int) -> None:
    key = uuid.uuid4()
    for attempt in range(1, ATTEMPTS + 1):
        try:
            with Session(engine) as session, session.begin():
                # As the first statement, this takes the write lock, which rules out conflicts.
                if session.get(Transfer, key, with_for_update=True) is None:
                    session.get_one(Account, payer).balance -= amount
                    session.get_one(Account, payee).balance += amount
                    session.add(Transfer(key=key, payer=payer, payee=payee, amount=amount))
            return
        except OperationalError as error:
            # An unknown outcome may be retried only because the key makes this idempotent.
            causes = (ringlite.RetryableError, ringlite.OutcomeUnknownError)
            if attempt == ATTEMPTS or not isinstance(error.orig, causes):
                raise


def main() -> None:
    engine = create_engine(os.environ["DATABASE_URL"])
    transfer(engine, "alice", "bob", 10)
    with Session(engine) as session:
        for account in session.scalars(select(Account).order_by(Account.name)):
            print(account.name, account.balance)


if __name__ == "__main__":
    main()
