#!/bin/sh
# Tests definitions in the simulator, in any CI system. Usage: test-definitions.sh PATH... [OPTIONS]
#
# Run it from your own repository, with a checkout of Campanile at the version that you deploy:
#
#   campanile/examples/ci/test-definitions.sh schedules/ --strict
#
# It writes sim-results.xml (JUnit), and a scenario in sim-failures/ for each failure. Cache campanile/target/sim.
set -eu
campanile=$(dirname "$0")/../..
simulator=${CAMPANILE_SIMULATOR:-$(make --silent --directory "$campanile" sim-build | tail -n 1)}
exec "$simulator" test --junit sim-results.xml "$@"
