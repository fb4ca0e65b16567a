# Settings that the scripts here share.
# shellcheck shell=bash disable=SC2034
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/outlive-tests
: "${KUBE_STATE:=$cache/cluster}" # what `up` makes
bin=$cache/kubernetes/bin        # from `.ci/ensure kubernetes`
export GOGC=400                  # twenty Go programs share two processors, and memory is not scarce
# All of these addresses exist only inside network namespaces without a way out.
control_ip=10.79.0.1 node_net=10.79.0 pod_net=10.244 service_net=10.96.0.0/16
pid_of() { cat "$KUBE_STATE/$1/pid"; } # process 1 of a host, as this machine numbers it
