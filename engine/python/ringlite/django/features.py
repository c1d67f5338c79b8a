"""The features that differ from SQLite's, or that Django derives from the sqlite3 module."""

from django.db.backends.sqlite3 import features as sqlite


class DatabaseFeatures(sqlite.DatabaseFeatures):
    can_alter_table_drop_column = True
    can_return_columns_from_insert = True
    # Django sizes its batches by one parameter for each value, but bulk_update needs two, and an
    # expression any number. Its traditional limit leaves room below a node's 32766.
    max_query_params = 999
    supports_aggregate_order_by_clause = True
    # Django's probe for this would take the write lock.
    supports_json_field = True
    test_db_allows_multiple_connections = True
