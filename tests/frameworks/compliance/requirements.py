"""The optional features that the suite tests. Others keep SQLAlchemy's default."""

from typing import Any

from sqlalchemy.testing import exclusions
from sqlalchemy.testing.requirements import SuiteRequirements

SUPPORTED = """
autocommit check_constraint_reflection computed_columns computed_columns_reflect_persisted
computed_columns_stored computed_columns_virtual create_table_as create_temp_table_as ctes
ctes_with_update_delete ctes_with_values date_historic datetime_historic datetime_literals
dbapi_lastrowid expression_server_defaults fk_constraint_option_reflection_ondelete_noaction
fk_constraint_option_reflection_ondelete_restrict fk_constraint_option_reflection_onupdate_restrict
float_or_double_precision_behaves_generically foreign_key_constraint_name_reflection
foreign_key_constraint_option_reflection_ondelete foreign_key_constraint_option_reflection_onupdate
has_temp_table index_ddl_if_exists indexes_check_column_order indexes_with_expressions
infinity_floats inline_check_constraint_reflection isolation_level json_type
legacy_unconditional_json_extract nvarchar_types percent_schema_names reflect_table_options
reflects_pk_names regexp_match repeated_column_foreign_keys repeated_remote_col_foreign_keys
server_defaults skip_autocommit_rollback supports_bitwise_and supports_bitwise_not
supports_bitwise_or supports_bitwise_shift table_ddl_if_exists temp_table_names temporary_views
timestamp_microseconds tuple_in unicode_ddl update_from views window_functions window_range
window_range_numeric
"""

# The suite assumes these by default.
EXCLUDED = {
    "implicitly_named_constraints": "SQLite does not name unnamed constraints",
    "parens_in_union_contained_select_w_limit_offset": "SQLite has no (SELECT ...) UNION",
    "parens_in_union_contained_select_wo_limit_offset": "SQLite has no (SELECT ...) UNION",
}


class Requirements(SuiteRequirements):
    def get_order_by_collation(self, _config: Any) -> str:
        return "NOCASE"


for name in SUPPORTED.split():
    setattr(Requirements, name, exclusions.open())
for name, reason in EXCLUDED.items():
    setattr(Requirements, name, exclusions.closed(reason))
