package node

import (
	"path/filepath"

	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft/logstore"
)

// claimDataDir returns the node's identity, and creates one in a new data dir. It refuses a state directory that was
// written with another log.
func (n *Node) claimDataDir() (logstore.Identity, error) {
	fs, dir := disk.Private(n.env.disk()), filepath.Join(n.options.DataDir, datadir.StateDir)
	stored, _ := n.stores.log.Identity()
	hasOwner, err := datadir.CheckOwner(fs, dir, stored.RandomID)
	if err != nil {
		return stored, datadir.WrapError(n.options.DataDir, err)
	}
	identity, err := n.identity.loadOrCreate(n.options)
	if err != nil || hasOwner {
		return identity, err
	}
	// A node must be able to start on a full disk. The next start tries again.
	if err := datadir.MarkOwner(fs, dir, identity.RandomID); err != nil {
		n.logger.Warn("could not mark the state directory as this node's", "error", err)
	}
	return identity, nil
}
