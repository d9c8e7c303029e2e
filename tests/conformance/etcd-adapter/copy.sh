# Changes to a copy of etcd's tests whose clusters are Quorate's. The parts etcd-* source this after common.sh.
#
# All these tests start their servers through framework/integration/cluster.go. A few of its functions get other names,
# and _overlay/quorate.go takes their place. No test changes.
install_go
copy_module "go.etcd.io/etcd/tests/v3@$ETCD_VERSION"

# In etcd's repository, its other modules are in neighbouring folders. The module `cache` is a library for clients that
# only its own test imports.
rm integration/cache_test.go
edit go.mod '\|etcd/cache/v3|d'
modules=$(awk '$2 == "=>" { print $1 }' go.mod)
edit go.mod '/^replace \(/,/^\)/d'
go mod download $modules

framework=framework/integration
cp "$HERE/../etcd-adapter/_overlay/quorate.go" $framework
edit $framework/cluster.go 's/^type Member struct \{/&\n\tquorateNode/'
for name in NewCluster waitMembersForLeader; do
    edit $framework/cluster.go "s/^(func (\(c \*Cluster\) )?)$name\(/\1etcd$name(/"
done
for name in Launch WaitOK Pause Resume InjectPartition RecoverPartition; do
    edit $framework/cluster.go "s/^(func \(m \*Member\) )$name\(/\1etcd$name(/"
done
