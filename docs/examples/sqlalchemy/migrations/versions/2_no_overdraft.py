"""Forbid negative balances. This rebuilds the accounts table, and keeps the transfers."""

from alembic import op

revision = "2"
down_revision = "1"


def upgrade() -> None:
    with op.batch_alter_table("accounts") as accounts:
        accounts.create_check_constraint("no_overdraft", "balance >= 0")


def downgrade() -> None:
    with op.batch_alter_table("accounts") as accounts:
        accounts.drop_constraint("no_overdraft")
