#!/usr/bin/env bash
# Runs the tests on real servers. What is missing is installed (Debian's packages), and started for the time of the run.
#
#   ./test.sh                                          the short tier: the promises on three databases
#   ./test.sh --full                                   everything, as `.ci/release`
#   ./test.sh cargo test -p idem-tests --test mysql    one command, with all servers up
#   ./test.sh --servers=newest COMMAND...              on the newest PostgreSQL and on MySQL, from conda-forge
#   ./test.sh --servers=own COMMAND...                 on throw-away databases, even if others answer
#   ./test.sh --servers=durable COMMAND...             the same, flushing each commit to disk, for measurements
#   ./test.sh --rabbitmq=newest COMMAND...             on a throw-away RabbitMQ 4, from conda-forge
#   ./test.sh --redis=newest COMMAND...                on Redis 8, from conda-forge
#   ./test.sh --no-brokers COMMAND...                  with the databases only
#   ./test.sh --example=consume_kafka                  an example that has a feature of its name, on these servers
#
# IDEM_TEST_POSTGRES, IDEM_TEST_MYSQL and IDEM_TEST_AMQP name running servers. IDEM_TEST_AMQP_PATH lists the directories
# of RabbitMQ's programs and Erlang's, for throw-away nodes. IDEM_TEST_TANSU is the program that stands in for Kafka, and
# IDEM_TEST_MOTO the directory of the Python packages that stand in for SQS.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

if [[ $# == 0 ]]; then exec python3 tests/run.py short; fi

servers='' rabbitmq='' redis='' example='' brokers=yes
while [[ ${1-} == --* ]]; do
    case $1 in
        --full) exec .ci/release ;;
        --servers=newest | --servers=own | --servers=durable) servers=${1#*=} ;;
        --rabbitmq=newest) rabbitmq=newest ;;
        --redis=newest) redis=newest ;;
        --no-brokers) brokers='' ;;
        --example=?*) example=${1#*=} ;;
        --) shift && break ;;
        *) echo "test.sh: $1 is no option: the top of this file lists them" >&2 && exit 2 ;;
    esac
    shift
done
if [[ $# == 0 && ! $example ]]; then
    echo 'test.sh: give a command after the options' >&2 && exit 2
fi

if [[ $servers == own || $servers == newest ]]; then
    # The suites make and drop thousands of tables, which takes less of the processor in memory. Some files are programs.
    if [[ $(findmnt --noheadings --output OPTIONS /dev/shm) != *noexec* ]] && (($(df -BG --output=avail /dev/shm | tr -dc 0-9) >= 12)); then
        export TMPDIR=${TMPDIR:-/dev/shm}
    fi
fi

# shellcheck source=tests/servers.sh
source tests/servers.sh

missing=()
command -v cargo >/dev/null || fail "cargo is missing: https://rustup.rs"
# The bundled SQLite is compiled, and everything is linked.
command -v cc >/dev/null || missing+=(gcc libc6-dev)
command -v python3 >/dev/null || missing+=(python3)
# Also where both answer: the tests of clocks start servers of their own, whose time libfaketime moves.
postgres_bin >/dev/null || missing+=(postgresql)
{ command -v mariadbd && command -v mariadb-install-db; } >/dev/null || missing+=(mariadb-server)
compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || missing+=(libfaketime)
command -v pgbouncer >/dev/null || missing+=(pgbouncer)
if [[ $brokers ]]; then
    # librdkafka is compiled, too.
    { command -v g++ && command -v make; } >/dev/null || missing+=(g++ make)
    python3 -c 'import importlib.util as u; exit(not u.find_spec("pip"))' 2>/dev/null || missing+=(python3-pip)
    # The tests of clusters, brokers and metrics start their own servers.
    [[ -e /usr/lib/galera/libgalera_smm.so ]] || missing+=(galera-4)
    command -v rsync >/dev/null || missing+=(rsync)
    command -v nats-server >/dev/null || missing+=(nats-server)
    command -v redis-server >/dev/null || missing+=(redis-server)
    command -v mosquitto >/dev/null || missing+=(mosquitto)
    command -v prometheus >/dev/null || missing+=(prometheus)
    # The tests of the console drive a browser.
    { command -v chromium && command -v chromedriver; } >/dev/null || missing+=(chromium chromium-driver)
    # A test of the command line makes a certificate for its server.
    command -v openssl >/dev/null || missing+=(openssl)
    # The tests' client for RabbitMQ takes its TLS from OpenSSL.
    pkg-config --exists openssl 2>/dev/null || missing+=(pkg-config libssl-dev)
    # Also where one answers: the test of alarms and TLS starts a node of its own.
    [[ $rabbitmq || ${IDEM_TEST_AMQP_PATH-} || -x /usr/lib/rabbitmq/bin/rabbitmq-server ]] || missing+=(rabbitmq-server)
fi
if [[ ${#missing[@]} != 0 ]]; then install_packages "${missing[@]}"; fi

if [[ $servers == newest && ! (${IDEM_TEST_POSTGRES_BIN-} && ${IDEM_TEST_MYSQL_BIN-}) ]]; then newest_servers; fi
if [[ $rabbitmq && ! ${IDEM_TEST_AMQP_PATH-} ]]; then install_rabbitmq; fi
if [[ $redis && ! ${IDEM_TEST_REDIS_BIN-} ]]; then
    IDEM_TEST_REDIS_BIN=$(.ci/tools "$newest_redis")/bin
    export IDEM_TEST_REDIS_BIN
fi
# Asked again, since an installation may have started its service despite the above.
take_turn
if [[ $servers == newest ]]; then
    start_postgres
    start_mysql
elif [[ $servers == own ]]; then
    start_postgres
    start_mariadb
elif [[ $servers == durable ]]; then
    start_postgres on
    start_mariadb 1
else
    if ! postgres_answers; then
        say "PostgreSQL does not answer at IDEM_TEST_POSTGRES"
        start_postgres
    fi
    if ! mysql_answers; then
        say "MariaDB does not answer at IDEM_TEST_MYSQL"
        start_mariadb
    fi
fi
if [[ $brokers ]]; then
    if [[ $rabbitmq ]] || ! amqp_answers; then start_amqp; fi
    [[ ${IDEM_TEST_TANSU-} ]] || install_tansu
    [[ ${IDEM_TEST_MOTO-} ]] || install_moto
fi
if [[ $example ]]; then start_example_broker "$example"; fi
pass_turn

if [[ $example ]]; then
    export DATABASE_URL=$IDEM_TEST_POSTGRES AMQP_URL=$IDEM_TEST_AMQP
    set -- cargo run --locked --example "$example" --features "$example" -- "$@"
fi
"$@"
