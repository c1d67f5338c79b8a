"""Runs the interpreter's own test_sqlite3 against Ringlite, and counts the results by kind.

Run it in an empty directory. With -v it also lists each test that does not pass, with its error.
"""

import collections
import importlib
import re
import sys
import unittest
from collections.abc import Iterator

PASSES_MIN = 302

# The first pattern that matches the name of a test explains why it does not pass.
KINDS = {
    "authorizers, progress handlers and window functions: statements may run on another node": (
        "^Authorizer|^Progress|^WindowFunction|bpo37347"
    ),
    "backup writes a file, not a connection; there is no serialize": "^Backup|^Serialize",
    "a node has a directory, not a file or a file: URI": (
        "^OpenTests|failed_open|error_code_on_exception|bad_reinit|^Multiprocess"
    ),
    "limits are fixed: there is no setlimit or getlimit": (
        "limit|too_many_(params|args)|too_large_script|large_sql|check_connection_thread"
    ),
    "the trace has BEGIN IMMEDIATE for every level, and no parameter values": (
        "^IsolationLevel|trace_.*expanded"
    ),
    "a callback's exception is an OperationalError with its text, without tracebacks": (
        "func_(exception|memory_error|overflow_error)|aggr_(no_step|no_finalize|exception)"
        "|return_(non_contiguous|too_large_int|text_with_surrogates|illegal)|trace_bad_handler"
        "|trace_(callback_concurrent|handler_invalid)"
    ),
    "an error has another message or class": (
        "multiple_statements|non_iterable|null_character|sqlite_row_index$|error_on_create"
        "|blob_(closed|seek_error|[gs]et_item_error|set_slice_error)|collation_not_callable"
        "|too_large_int|cursor_constructor_call|uninit_operations|bind_mutating_list"
        "|^ClosedCon|blob_seek_overflow|invalid_fetchmany|row_getitem|connection_factories"
    ),
    "Ringlite accepts what sqlite3 rejects, such as recursive use of a cursor": (
        "recursive_cursor|interrupt_on_closed|row_index_unicode|fake_cursor|non_contiguous_blob"
        "|decode_error|named_param_and_sequence|invalid_array_size"
    ),
    "an aborted transaction must be rolled back, which prevents a partial commit": (
        "on_conflict_rollback"
    ),
    "text_factory is chosen by execute, not by the fetch": "connection_reinit",
    "connect and Function have other arguments": (
        "positional_arg|deterministic_keyword_only|keyword_args"
    ),
    "autocommit is a boolean, and False means implicit transactions": "^AutocommitAttribute",
    "no warnings for date adapters or open connections": (
        "^DateTime|timestamp_microsecond|type_map_usage|resource_warning"
    ),
    "there is no command line and no setconfig": "test_cli|connection_config",
    "a function cannot use a connection": "non_readonly_select",
    "deprecated or undocumented features, such as calling a connection": (
        "shared_cache|optimized_unicode|closed_call|disallow_instantiation|destructor_via_gc"
        "|RegressionTests.test_surrogates|connection_signature"
    ),
    "iterdump has no virtual tables, filter or PRAGMA": "dump_virtual_tables|table_dump",
    "threadsafety is 2: threads cannot share a cursor": "thread_safety",
    "skipped by CPython: needs gigabytes of memory, or an old SQLite": (
        "too_large_(blob|string|text)|deterministic_not_supported"
    ),
}


def cases(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    for test in suite:
        if isinstance(test, unittest.TestSuite):
            yield from cases(test)
        else:
            yield test


def problem_of(test: unittest.TestCase) -> str | None:
    """Runs a test. A skip or a failed subtest is a problem too."""
    result = unittest.TestResult()
    test.run(result)
    problems = [text for _, text in result.errors + result.failures + result.expectedFailures]
    problems += [f"skipped: {reason}" for _, reason in result.skipped]
    if not problems:
        return None
    return next(
        line for line in problems[0].splitlines() if not line.startswith((" ", "Traceback"))
    )


def main() -> int:
    if sys.version_info[:2] != (3, 14):
        sys.exit("the counts are those of CPython 3.14: set PYTHON to that version")
    import sqlite3_adapter

    # Otherwise the package prints SQLite's version.
    vars(importlib.import_module("test.support"))["verbose"] = 0
    sqlite3_adapter.install()
    tests = list(cases(unittest.defaultTestLoader.loadTestsFromName("test.test_sqlite3")))
    kinds: dict[str, list[str]] = collections.defaultdict(list)
    for one in tests:
        if problem := problem_of(one):
            name = one.id().split(".", 3)[-1]
            matches = (kind for kind, pattern in KINDS.items() if re.search(pattern, name))
            kinds[next(matches, "unexplained")].append(f"{name}: {problem}")
        sqlite3_adapter.end_test()
    passes = len(tests) - sum(map(len, kinds.values()))
    print(f"{passes} of {len(tests)} tests pass; at least {PASSES_MIN} must. The others:")
    for kind, problems in sorted(kinds.items(), key=lambda item: -len(item[1])):
        print(f"{len(problems):4} {kind}")
        if kind == "unexplained" or "-v" in sys.argv:
            print(*(f"       {problem}" for problem in problems), sep="\n")
    return int(passes < PASSES_MIN or "unexplained" in kinds)


if __name__ == "__main__":
    sys.exit(main())
