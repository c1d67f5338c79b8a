# shellcheck shell=bash disable=SC2154 # common.sh sets the variables.
# Runs Docker and a Kubernetes of one machine in the namespaces of `isolate`, without a registry.
# The programs come from Debian and conda-forge, and are unpacked in $tools, not installed.

tools=$cache/kubernetes
# The machine's address in the network of the pods.
host_address=10.244.0.1
controllers=(cpu cpuacct cpuset memory devices freezer blkio pids systemd)

download_tools() {
  [[ ! -e $tools/complete ]] || return 0
  rm -rf "$tools" && mkdir -p "$tools"/{packages,bin}
  (cd "$tools/packages" && apt-get -qq download busybox-static conntrack containerd docker.io \
    containernetworking-plugins iptables libip4tc2 libip6tc2 libnetfilter-conntrack3 \
    libnfnetlink0 libnftnl11 libxtables12 runc tini)
  local name
  for name in "$tools"/packages/*.deb; do dpkg --extract "$name" "$tools/debian"; done
  for name in {iptables,ip6tables}{,-save,-restore}; do
    ln -s ../debian/usr/sbin/xtables-nft-multi "$tools/bin/$name"
  done
  micromamba create -y -q -p "$tools/core" -c conda-forge kubernetes-{server,node,client}=1.34
  micromamba create -y -q -p "$tools/services" -c conda-forge coredns etcd minio-server
  touch "$tools/complete"
}

# Prints the directory of this process's control group for a controller of cgroup v1.
own_group() {
  echo "/sys/fs/cgroup/$1$(sed -En "s/^[0-9]+:([^:]*[,=])?$1(,[^:]*)?://p" /proc/self/cgroup)"
}

# Like `isolate`, but also keeps the containers' groups of cgroup v1 below temporary ones.
isolate_with_groups() {
  if [[ -n ${DEPLOYMENT_WORK:-} ]]; then
    isolate
    return
  fi
  [[ -e /sys/fs/cgroup/memory/tasks ]] || fail "this test needs cgroup v1"
  local name
  groups=()
  for name in "${controllers[@]}"; do groups+=("$(own_group "$name")/ringlite-$$"); done
  trap 'find "${groups[@]}" -depth -type d -delete' EXIT
  mkdir -p "${groups[@]}"
  for name in cpus mems; do
    cat "$(own_group cpuset)/cpuset.$name" >"$(own_group cpuset)/ringlite-$$/cpuset.$name"
  done
  (
    for name in "${groups[@]}"; do echo "$BASHPID" >"$name/cgroup.procs"; done
    isolate "$@"
  )
  exit
}

# Keeps the daemons' writes to fixed paths and to kernel settings inside the mount namespace.
prepare_mounts() {
  local path setting name
  for path in /etc /opt /usr/libexec /var/lib /var/log; do
    mkdir -p "$work/overlays$path"/{upper,work}
    mount -t overlay overlay "$path" \
      -o "lowerdir=$path,upperdir=$work/overlays$path/upper,workdir=$work/overlays$path/work"
  done
  # The kubelet would set these for the whole machine unless it reads these values.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    path=$(mktemp -p /run)
    echo "${setting#*=}" >"$path"
    mount --bind "$path" "/proc/sys/${setting%=*}"
  done
  mount -t sysfs sysfs /sys
  mount -t tmpfs groups /sys/fs/cgroup
  for name in "${controllers[@]}"; do
    mount --mkdir -t cgroup -o "${name/systemd/none,name=systemd}" cgroup "/sys/fs/cgroup/$name"
  done
  mount --mkdir -t cgroup2 cgroup2 /sys/fs/cgroup/unified
  mount --make-rshared /
}

prepare_network() {
  ip link add pods up type bridge
  ip address add "$host_address/24" dev pods
  ip route add 10.96.0.0/24 dev pods
  rm -rf /etc/resolv.conf /etc/hosts /etc/cni /etc/docker
  # Docker would replace a loopback address with public name servers.
  echo "nameserver $host_address" >/etc/resolv.conf
  echo "127.0.0.1 localhost $HOSTNAME" >/etc/hosts
  mkdir -p /etc/cni/net.d
  cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "pods", "isGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "10.96.0.0/24"}]}}]}
END
}

# daemon PROGRAM ARGUMENT...: runs until the PID namespace ends.
daemon() { "$@" >"$work/$1.log" 2>&1 & }

start_docker() {
  local libraries
  libraries=$(echo "$tools"/debian/usr/lib/*-linux-gnu)
  # No proxy, credentials or Docker context of the caller apply.
  unset "${!AWS_@}" "${!DOCKER_@}" {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  export HOME=$work LD_LIBRARY_PATH=$libraries XTABLES_LIBDIR=$libraries/xtables
  PATH=$(printf '%s:' "$tools"/{bin,core/bin,debian/usr/sbin,debian/usr/bin})$PATH
  PATH+=:$tools/services/bin
  prepare_mounts
  prepare_network
  cat >"$work/containerd.toml" <<END
version = 2
root = "$work/containerd"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/pause:1"
  restrict_oom_score_adj = true
  disable_apparmor = true
  cni.bin_dir = "$tools/debian/usr/lib/cni"
END
  daemon containerd --config "$work/containerd.toml"
  eventually Server ctr version
  daemon dockerd --data-root "$work/docker" --containerd /run/containerd/containerd.sock \
    --oom-score-adjust 0 --default-ulimit "nofile=$(ulimit -Hn)"
  eventually 'Server Version' docker info
  # Docker sets this policy to DROP, which would also separate the pods.
  iptables --policy FORWARD ACCEPT
}

# build_image TAG BINARY: runs the last stage of the Containerfile, on BusyBox and this machine's C
# library, and makes the image available to Docker and Kubernetes.
build_image() {
  local context=$work/image library
  local base=$context/base built=$context/built
  rm -rf "$context" && mkdir -p "$base"/{bin,tmp,etc/ssl/certs}
  cp "$tools/debian/bin/busybox" /usr/bin/install "$base/bin"
  chroot "$base" /bin/busybox --install -s /bin
  for library in $(ldd "$2" /usr/bin/install | grep -oP '\s\K/\S+'); do
    cp --parents --dereference "$library" "$base"
  done
  cp /etc/ld.so.cache "$base/etc"
  install -D "$2" "$built/ringlite/target/release/ringlite"
  install -D /dev/null "$built/ringlite/THIRD-PARTY-NOTICES"
  install -D /dev/null "$built/etc/ssl/certs/ca-certificates.crt"
  cp "$repository"/LICENSE-* "$context"
  {
    printf '%s\n' 'FROM scratch AS build' 'COPY built /' 'FROM scratch' 'COPY base /'
    sed '1,/^FROM .BASE_IMAGE/d' "$repository/engine/packages/Containerfile"
  } >"$context/Dockerfile"
  docker build --quiet --tag "$1" "$context"
  tar --create --directory "$base" . | docker import --change 'USER 65535' \
    --change 'ENTRYPOINT ["/bin/sleep", "86400"]' - localhost/pause:1
  docker save "$1" localhost/pause:1 | ctr --namespace k8s.io images import -
} >/dev/null

start_api_server() {
  local token key=$work/accounts.key
  token=$(openssl rand -hex 16)
  openssl genrsa -out "$key" 2048
  echo "$token,admin,admin,system:masters" >"$work/tokens.csv"
  export KUBECONFIG=$work/kubeconfig
  kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
  kubectl config set-credentials admin --token "$token"
  kubectl config set-context test --cluster test --user admin
  kubectl config use-context test
  daemon etcd --data-dir /run/etcd
  # The watch cache needs a newer etcd than that of conda-forge.
  daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --watch-cache=false \
    --cert-dir "$work/api" --token-auth-file "$work/tokens.csv" \
    --advertise-address "$host_address" --service-cluster-ip-range 10.96.0.0/24 \
    --service-account-issuer https://localhost --service-account-{,signing-}key-file="$key" \
    --kubelet-preferred-address-types InternalIP
  eventually ok kubectl get --raw /readyz
} >/dev/null

start_kubelet() {
  cat >"$work/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$host_address]
clusterDomain: cluster.local
resolvConf: ""
# The kubelet does not own this machine's control groups, memory and disk.
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
oomScoreAdj: 0
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
END
  daemon kubelet --config "$work/kubelet.yaml" --kubeconfig "$KUBECONFIG" \
    --root-dir "$work/kubelet" --hostname-override machine --node-ip "$host_address"
}

# start_dns CACHE: starts or replaces the cluster's DNS server, with this directive for its cache.
start_dns() {
  if [[ -n ${dns_pid:-} ]]; then kill "$dns_pid" && { wait "$dns_pid" || true; }; fi
  cat >"$work/Corefile" <<END
.:53 {
  bind $host_address
  kubernetes cluster.local {
    kubeconfig $KUBECONFIG test
    ttl 30
  }
  $1
  loadbalance
}
END
  daemon coredns -conf "$work/Corefile"
  dns_pid=$!
  eventually 10.96.0.1 "$tools/debian/bin/busybox" nslookup -type=a \
    kubernetes.default.svc.cluster.local
}

# No volume is used twice, so each new claim gets an empty one.
create_volumes() {
  local number
  for number in {1..20}; do
    mkdir -p "$work/volumes/$number"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $work/volumes/$number}
  nodeAffinity: {required: {nodeSelectorTerms: [
    {matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
  done | kubectl create --filename - >/dev/null
}

start_kubernetes() {
  start_api_server
  local options=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
  daemon kube-controller-manager "${options[@]}" --root-ca-file "$work/api/apiserver.crt" \
    --service-account-private-key-file "$work/accounts.key"
  daemon kube-scheduler "${options[@]}"
  daemon kube-proxy --kubeconfig "$KUBECONFIG" --hostname-override machine --proxy-mode iptables \
    --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0 --oom-score-adj 0
  start_kubelet
  create_volumes
  start_dns ''
  eventually met kubectl wait --for condition=Ready node/machine --timeout 1s
}
