package neighbours

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/clustername"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// AnnouncedClusterName returns the name for gossip. A node without a cluster announces the name that it wants. A member
// announces its cluster's name, whatever its own options say. The argument m is the node's current map, and may be nil.
func AnnouncedClusterName(wanted string, identity logstore.Identity, m *shardmap.Map) string {
	if identity.ClusterID == "" {
		return wanted
	}
	if m != nil {
		return m.ClusterName
	}
	if last, err := shardctrler.DecodeMap(identity.LastNodes); err == nil {
		return last.ClusterName
	}
	return ""
}

// ClusterNameWarnings warns if a member was started with another name than its cluster has. The node runs all the same,
// because its data dir says where it belongs. But a node that replaces it would not join.
func ClusterNameWarnings(wanted string, m *shardmap.Map) []string {
	if m == nil || !clustername.Differ(wanted, m.ClusterName) {
		return nil
	}
	return []string{fmt.Sprintf("--cluster-name is %q, but the data dir belongs to the cluster %q: "+
		"correct the flag, because a new node with it would not join", wanted, m.ClusterName)}
}
