#!/usr/bin/env bash
# Runs the suite `citus` on a cluster, and then the suites for PostgreSQL with the handlers' tables distributed.
#
#   tests/integrations/clusters/citus/run.sh 'postgres://postgres@127.0.0.1:5432/postgres?sslmode=disable'
#
# The URL is the coordinator's, for a superuser. The cluster needs two workers, and 400 connections and prepared
# transactions on each node. It has to be a throw-away one on loopback, because the soak crashes its nodes.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../../.."
export IDEM_TEST_POSTGRES=${1:?"the coordinator's URL is missing"}

sql() { psql --no-psqlrc --quiet --set ON_ERROR_STOP=1 "$IDEM_TEST_POSTGRES" "$@"; }
sql --file tests/integrations/clusters/citus/distribute.sql
trap 'sql --command "DROP FUNCTION public.idem_distribute CASCADE"' EXIT

status=0
# One test at a time: in Citus, the DROP SCHEMA that ends a test locks the tables of other schemas.
suite() { cargo test --locked --workspace --all-features --test "$1" -- --test-threads=1 "${@:2}" || status=$?; }
suite citus --nocapture
suite coalescing postgres::
suite postgres contract::
suite effects postgres::
suite outbox postgres::
exit "$status"
