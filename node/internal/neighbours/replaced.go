package neighbours

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/nodename"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ReplacedWarnings warns if this node runs under a changed name, because another data directory has taken its own.
func ReplacedWarnings(name string, self raft.NodeID, m *shardmap.Map) []string {
	if m == nil {
		return nil
	}
	own, _ := m.Node(self)
	if own.Name != nodename.Replaced(name, uint64(self)) {
		return nil
	}
	return []string{fmt.Sprintf("another data directory has taken its name %q while it was down. It gets the name back when that node has been "+
		"down for replace-after, or is removed. If both run, drain and remove one of them", name)}
}
