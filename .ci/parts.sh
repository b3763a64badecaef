# Each function `part_NAME` is a part of .ci/run, and a job on GitHub. It runs in a subshell of its own.
# Tests on a server wait for locks and for other processes, so three processes (-n3) share two cores.

# Without --all, a run is narrowed to what guards money: see tests/support/repository/tiers.py.
if $everything; then
    THOROUGH=(--tier=thorough --cov)
    ON_MARIADB=(--tier=wide)
    ON_SQLITE=(--tier=wide)
else
    THOROUGH=(--tier=thorough --narrow=wide)
    ON_MARIADB=(--tier=wide --narrow=quick)
    ON_SQLITE=(--tier=quick --narrow=quick)
    # Fewer seeds for the generators: of the recipes' ledger, of what surrounds a view, and of tenants' payments.
    export VISITS=1 PROJECTS=12:100 CUSTOMERS=0
fi

# For the parts that differ from `thorough` mainly in their database. The unit tests and the pickles need none, and the
# rehearsed project has its own.
DATABASE_TESTS=(
    -q --ignore=tests/unit
    --ignore=tests/releases/upgrade/test_pickles.py --ignore=tests/integration/testing/test_rehearsal.py
)

# These start a database or a card processor of their own, whichever database the part has.
OWN_DATABASE=(
    --ignore=tests/integration/admin/test_first_page.py --ignore=tests/integration/test_module_attributes.py
    --ignore=tests/integration/example/test_postgres.py --ignore=tests/integration/example/test_processor.py
)

# The README's test command, as it stands there. It installs the newest Django.
part_readme() {
    command=$(grep -m 1 -E '^python3 .* -m pytest$' README.md)
    IDEMPOTENCY_POSTGRES=15 bash -c "$command"
}

# The linters, the public API, the documentation and the built package.
part_lint() {
    install_project
    tox run-parallel --parallel=3 --parallel-no-spinner -e lint,docs,dist
}

# The format, the linter and the types of our JavaScript, and the rule of forms.js.
part_javascript() {
    install_node
    cd tests/javascript
    npm ci --ignore-scripts --no-audit --no-fund
    npm run lint
    npm test
}

part_soak() { # only with --all
    install_project
    install_clusters
    install_redis
    trap keep_soak_logs EXIT
    tox run -e soak
}

# Common stacks, a shop of django-oscar, real tracers, the oldest stripe, dj-stripe and django-celery-beat.
# Each has one process, and often waits.
part_other_packages() { # only with --all
    install_project
    install_redis
    tox run-parallel --parallel=4 --parallel-no-spinner -e stacks,oscar,tracers,oldest-stripe,djstripe,beat
}

# Each private name of Django and of the REST framework that the package uses is renamed in a copy.
part_renames() { # only with --all
    install_project
    .venv/bin/python -m tests.programs.renames
}

# Every test, with the newest supported packages and with branch coverage.
# Without --all, beyond the tier `wide` only what guards money.
part_thorough() {
    install_project
    install_clusters
    install_browser
    start_brokers
    if $everything; then
        install_galera
        install_promtool
        install_webkit
        install_packages gettext
    fi
    IDEMPOTENCY_POSTGRES=18 tox run -e py315-django61-thorough -- -q -n3 "$(durations)" "${THOROUGH[@]}"
}

# Claims and seals with plain statements. `thorough` and `oldest` use the SQL functions.
# The workers of the upgrade tests choose their path by themselves, so they would only repeat `thorough`.
part_plain() { # only with --all
    install_project
    IDEMPOTENCY_POSTGRES=15 IDEMPOTENCY_TEST_PATH=plain tox run -e py315-django61 -- -n3 "$(durations)" --tier=wide \
        "${DATABASE_TESTS[@]}" --ignore=tests/releases/upgrade
}

part_sqlite() {
    install_project
    DATABASE_URL="sqlite:///$scratch/idempotency.sqlite3" \
        .venv/bin/python -m pytest -n3 "$(durations)" "${ON_SQLITE[@]}" "${DATABASE_TESTS[@]}" "${OWN_DATABASE[@]}"
}

part_mariadb() {
    install_project
    install_mysql_driver
    install_packages mariadb-server
    start_mariadb
    .venv/bin/python -m pytest -n3 "$(durations)" "${ON_MARIADB[@]}" "${DATABASE_TESTS[@]}" "${OWN_DATABASE[@]}"
    if $everything; then
        install_clusters
        install_galera
        .venv/bin/python -m pytest -q -n0 --tier=thorough tests/acceptance/clusters/test_galera.py
    fi
}

part_mysql() { # only with --all
    install_project
    install_mysql_driver
    start_mysql 8.4
    .venv/bin/python -m pytest -n3 "$(durations)" --tier=wide "${DATABASE_TESTS[@]}" "${OWN_DATABASE[@]}"
}

# The oldest supported packages. Format 1 runs every migration, so formats 4 to 7 would only
# repeat a part of that, and `thorough` opens them on PostgreSQL.
part_oldest() { # only with --all
    install_project
    IDEMPOTENCY_POSTGRES=16 tox run -e py315-lowest -- -n3 "$(durations)" -q --tier=wide \
        -k "not (from_format_4 or from_format_5 or from_format_6 or from_format_7)"
}
