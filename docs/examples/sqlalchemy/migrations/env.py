import os

from alembic import context
from bank import Base
from sqlalchemy import create_engine

# With the write lock from the start, concurrent upgrades run one after the other.
engine = create_engine(os.environ["DATABASE_URL"], execution_options={"ringlite_write_lock": True})
with engine.connect() as connection:
    context.configure(
        connection, target_metadata=Base.metadata, render_as_batch=True, transactional_ddl=True
    )
    with context.begin_transaction():
        context.run_migrations()
engine.dispose()
