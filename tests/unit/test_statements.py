"""What the text of a statement says about its writes."""

import pytest

from django_idempotency.transactions.statements import ANY_TABLE, find_all_tables


@pytest.mark.parametrize("verb", ["INSERT", "INSERT OR IGNORE", "INSERT IGNORE"])
def test_the_table_of_an_insert_is_found_also_if_it_ignores_conflicts_as_for_many_to_many(verb):
    assert find_all_tables(f'{verb} INTO "auth_user_groups" VALUES (1, 1)') == {"auth_user_groups"}


@pytest.mark.parametrize(
    ("sql", "tables"),
    [
        ('SAVEPOINT "s1"; ROLLBACK TO SAVEPOINT "s1"; RELEASE SAVEPOINT "s1"', set()),
        ("WITH due AS (SELECT id FROM orders FOR UPDATE) SELECT * FROM due", set()),
        ("-- a note\nUPDATE shop.orders SET paid = true; DELETE FROM carts", {"orders", "carts"}),
        ("CALL ship(1)", {ANY_TABLE}),
        ("SELECT count(*) FROM orders WHERE note = 'update'", set()),
        ("SELECT note || '; it''s' FROM orders", set()),
        ("SELECT 1 -- the last update", set()),
        ("SELECT 1 -- it's\n; DELETE FROM carts WHERE note = 'old'", {"carts"}),
        ("""SELECT "it's" /* it's */; DELETE FROM carts WHERE note = 'old'""", {"carts"}),
        ("SELECT E'it\\'s'; DELETE FROM carts WHERE note = 'old'", {"carts"}),
        ("SELECT $$it's$$; DELETE FROM carts WHERE note = 'old'", {"carts"}),
        ("SELECT 5--1; DELETE FROM carts", {"carts"}),
    ],
)
def test_the_written_tables_of_all_statements_in_a_text_are_found(sql, tables):
    assert find_all_tables(sql) == tables
