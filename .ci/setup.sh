# What the parts of .ci/run install and start. Nothing is installed twice.

set_environment() {
    unset DATABASE_URL IDEMPOTENCY_POSTGRES IDEMPOTENCY_TEST_PATH
    # The tests start many processes, and each would compile the project again.
    unset PYTHONDONTWRITEBYTECODE
    export PATH="$PATH:/usr/sbin:/sbin"
    if [ -z "${CONFORMANCE_DATA:-}" ] && [ -d ../shared/data ]; then
        CONFORMANCE_DATA=$(realpath ../shared/data)
        export CONFORMANCE_DATA
    fi
}

have() { command -v "$1" >/dev/null; }

# The option with which pytest leaves the duration of each test beside the log of the part.
durations() { echo "--junitxml=$reports/$part.xml"; }

# --- Python ---

install_project() {
    [ -x .venv/bin/pip ] || python3 -m venv .venv
    [ -x .venv/bin/uv ] || .venv/bin/pip install -q uv
    .venv/bin/uv pip install -q --python .venv -e ".[test]" tox
}

# Run tox, and let it install with uv, which unpacks each package once for all environments.
tox() { # COMMAND OPTION...
    local uv=$PWD/.venv/bin/uv
    .venv/bin/tox "$1" -q --skip-missing-interpreters=false \
        --override "testenv.install_command='$uv' pip install --python {env_python} {opts} {packages}" \
        --override "testenv.allowlist_externals=$uv" \
        "${@:2}"
}

install_mysql_driver() {
    pkg-config --exists libmariadb || install_packages default-libmysqlclient-dev pkg-config gcc
    .venv/bin/uv pip install -q --python .venv -e ".[mariadb,mysql]"
}

# --- Debian ---

update_package_lists() {
    if [ ! -e "$scratch/updated" ]; then
        apt-get update -q
        touch "$scratch/updated"
    fi
}

install_packages() ( # PACKAGE...
    if dpkg -s "$@" &>/dev/null; then
        return
    fi
    # The tests start servers on ports of their own, so Debian must not start its services.
    if [ ! -e /usr/sbin/policy-rc.d ]; then
        trap 'rm /usr/sbin/policy-rc.d' EXIT
        printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
        chmod +x /usr/sbin/policy-rc.d
    fi
    update_package_lists
    apt-get install -qy --no-install-recommends "$@"
)

install_clusters() { install_packages etcd-server patroni python3-etcd haproxy nginx pgbouncer procps; }

install_galera() { install_packages mariadb-server galera-4 rsync lsof iproute2; }

install_redis() { have redis-server || install_packages redis-server; }

install_browser() {
    install_packages chromium chromium-driver firefox-esr
    have geckodriver || PATH+=:$(.venv/bin/python -m example_project.conda_forge geckodriver 0.37)/bin
    install_node
}

# WebKit cannot run without a display.
install_webkit() { install_packages webkit2gtk-driver xvfb; }

install_node() {
    if [[ $(node --version 2>/dev/null) != v26.* ]]; then
        install_project
        PATH=$(.venv/bin/python -m example_project.conda_forge nodejs 26)/bin:$PATH
    fi
}

# Only the program, without the server of Prometheus and what that depends on.
install_promtool() {
    if ! have promtool; then
        update_package_lists
        (cd "$scratch" && apt-get download -q prometheus && dpkg -x prometheus_*.deb .)
        PATH+=:$scratch/usr/bin
    fi
}

# --- servers ---

listens() { (: <"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

wait_until() { # COMMAND...
    for _ in {1..240}; do
        if "$@"; then
            return
        fi
        sleep 0.25
    done
    echo "No success within a minute: $*. The logs of the servers are in $reports." >&2
    return 1
}

# A soak that fails leaves the folder that it has named in its output.
keep_soak_logs() {
    local folder
    folder=$(grep -aoh -m 1 '/tmp/idempotency-soak-\w*' "$log") || return 0
    if [ -d "$folder" ]; then
        mkdir -p "$reports/soak"
        find "$folder" -maxdepth 1 -type f -exec cp -t "$reports/soak" {} +
    fi
}

start_brokers() {
    have rabbitmqctl || install_packages rabbitmq-server
    install_redis
    # To files: a server that kept the output of the part open would keep the part from ending.
    listens 5672 || service rabbitmq-server start &>"$reports/rabbitmq-server.log"
    listens 6379 || service redis-server start &>"$reports/redis-server.log"
    wait_until listens 5672
    wait_until listens 6379
    export IDEMPOTENCY_TEST_BROKERS="amqp://guest:guest@127.0.0.1:5672// redis://127.0.0.1:6379/0"
}

start_mariadb() {
    mariadb-install-db --no-defaults --user="$(id -un)" --datadir="$scratch/mariadb" \
        --auth-root-authentication-method=normal --skip-test-db >"$reports/mariadb-install.log"
    serve mariadbd mariadb
}

start_mysql() { # VERSION
    have mariadb-admin || install_packages mariadb-client
    mysqld=$(.venv/bin/python -m example_project.conda_forge mysql-server "$1")/bin/mysqld
    "$mysqld" --no-defaults --user="$(id -un)" --datadir="$scratch/mysql" --initialize-insecure --innodb-flush-method=nosync
    serve "$mysqld" mysql --mysqlx=OFF
}

# Serve a folder until the part ends. The server has no port, so that one that runs already is left alone.
serve() { # PROGRAM FOLDER OPTION...
    local home=$scratch/$2
    "$1" --no-defaults --user="$(id -un)" --datadir="$home" --socket="$home/socket" --skip-networking \
        --character-set-server=utf8mb4 --skip-log-bin --innodb-flush-log-at-trx-commit=0 --innodb-doublewrite=OFF \
        --innodb-flush-method=nosync --performance-schema=OFF --max-connections=500 "${@:3}" &>"$reports/$2-server.log" &
    server=$!
    trap 'kill $server && wait $server' EXIT
    export DATABASE_URL="mysql://root@localhost/idempotency?unix_socket=$home/socket"
    wait_until mariadb-admin --no-defaults --socket="$home/socket" --silent ping
}
