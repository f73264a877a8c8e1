# shellcheck shell=bash disable=SC2034 # The examples use the variables.
# Finds the two programs for an example, and removes the variables that would direct them to an existing gateway.

# program NAME: finds it in the release or the build that this example belongs to, or else on the PATH.
program() {
  local root own
  root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
  case $root in
    */share) own=${root%/share}/bin ;;
    *) own=$root/target/release:$root/target/debug ;;
  esac
  PATH=$own:$PATH command -v "$1" && return
  echo "cannot find $1; install a release, or run cargo programs" >&2
  return 1
}

gateway=${MQE_GATEWAY:-$(program mqe-gateway)} || exit 2
device_sim=${DEVICE_SIM:-$(program device-sim)} || exit 2
unset MQE_DATA MQSERVER MQE_ADMIN_TOKEN MQE_DEVICE_TOKEN
