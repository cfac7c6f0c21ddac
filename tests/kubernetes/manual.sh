# shellcheck shell=bash
# The reader of the manual is not root.
export TAR_OPTIONS=--no-same-owner
keyraft() {
    unshare --map-user 1000 --map-group 1000 keyraft "$@"
}

# The commands of kubectl that need a kubelet, for the steps of the manual. pod.py writes the files in `pods`.
kubectl() {
    case $1 in
        exec)
            [[ $2 == --stdin ]] && shift
            sh "pods/$2/exec" "${@:4}"
            ;;
        logs)
            local pod
            pod=$(command kubectl get pods --selector "job-name=${2#job/}" --output 'jsonpath={.items[0].metadata.name}')
            cat "pods/$pod/$4.log"
            ;;
        port-forward)
            exec socat "TCP-LISTEN:$3,bind=127.0.0.1,fork,reuseaddr" "TCP:$(<"pods/$2/address"):$3" &>port-forward.log
            ;;
        *) command kubectl "$@" ;;
    esac
}
