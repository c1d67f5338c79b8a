"""Create the tables and two accounts."""

import sqlalchemy as sa
from alembic import op

revision = "1"
down_revision = None


def upgrade() -> None:
    accounts = op.create_table(
        "accounts",
        sa.Column("name", sa.String, primary_key=True),
        sa.Column("balance", sa.Integer, nullable=False),
    )
    op.create_table(
        "transfers",
        sa.Column("key", sa.Uuid, primary_key=True),
        sa.Column(
            "payer", sa.String, sa.ForeignKey("accounts.name", ondelete="CASCADE"), nullable=False
        ),
        sa.Column(
            "payee", sa.String, sa.ForeignKey("accounts.name", ondelete="CASCADE"), nullable=False
        ),
        sa.Column("amount", sa.Integer, nullable=False),
    )
    op.bulk_insert(accounts, [{"name": "alice", "balance": 1000}, {"name": "bob", "balance": 1000}])


def downgrade() -> None:
    op.drop_table("transfers")
    op.drop_table("accounts")
