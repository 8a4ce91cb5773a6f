#!/bin/sh
# The image's health check: asks the node's /livez. Not /readyz, because a node cannot become ready before its peers can
# reach it, and an orchestrator may publish only healthy containers.
set -eu

address=${CAMPANILE_LISTEN:-}
config=${CAMPANILE_CONFIG:-/etc/campanile/campanile.toml}
if [ -z "$address" ] && [ -e "$config" ]; then
    address=$(campanile serve --config "$config" --print-config 2>/dev/null | sed -n 's/^listen = "\(.*\)"$/\1/p')
fi
case $address in
    "") address=127.0.0.1:7701 ;;
    0.0.0.0:*) address=127.0.0.1:${address##*:} ;;
    "[::]":*) address="[::1]:${address##*:}" ;;
esac

# The certificate is not verified: the request has no secret, and stays in the container.
livez() { curl --fail --silent --show-error --insecure --globoff --noproxy '*' --max-time 4 "$1://$address/livez"; }
livez https 2>/dev/null || livez http || exit 1
