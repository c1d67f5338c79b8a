"""Compilers that mark the statements whose results Django converts by their fields.

Other results are converted by their columns' declared types, which costs a request.
"""

from typing import Any

from django.db.models.expressions import RawSQL
from django.db.models.sql import compiler
from django.db.models.sql.compiler import SQLDeleteCompiler

from .cursor import SqlWithFields

__all__ = [
    "SQLAggregateCompiler",
    "SQLCompiler",
    "SQLDeleteCompiler",
    "SQLInsertCompiler",
    "SQLUpdateCompiler",
]


class SQLCompiler(compiler.SQLCompiler):
    def as_sql(self, *arguments: Any, **options: Any) -> Any:
        sql, params = super().as_sql(*arguments, **options)
        if any(isinstance(expression, RawSQL) for expression, _, _ in self.select):
            return sql, params
        return SqlWithFields(sql), params


class SQLAggregateCompiler(compiler.SQLAggregateCompiler):
    def as_sql(self, *arguments: Any, **options: Any) -> Any:
        sql, params = super().as_sql(*arguments, **options)
        return SqlWithFields(sql), params


class SQLInsertCompiler(compiler.SQLInsertCompiler):
    def as_sql(self, *arguments: Any, **options: Any) -> Any:
        return [
            (SqlWithFields(sql), params) for sql, params in super().as_sql(*arguments, **options)
        ]


class SQLUpdateCompiler(compiler.SQLUpdateCompiler):
    def as_sql(self, *arguments: Any, **options: Any) -> Any:
        sql, params = super().as_sql(*arguments, **options)
        return SqlWithFields(sql), params
