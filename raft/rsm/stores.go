package rsm

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// cacheBytes is the memory for blocks of the state on disk.
const cacheBytes = 128 << 20

// stores are a host's data on disk.
type stores struct {
	log    *logstore.Store
	states *statestore.Store

	randomID string // of the directory
	boot     uint64 // higher than that of every earlier process with this directory
}

// open opens the stores. After an error the caller must still call close.
func (s *stores) open(o Options, onFatal func(error), onFlushed func()) (err error) {
	s.log, err = logstore.Open(logstore.Options{
		Dir: o.fs.PathJoin(o.Dir, "log"), FS: o.fs, Logger: o.Logger, OnFatal: onFatal,
	})
	if err != nil {
		return err
	}
	if err := s.claim(o); err != nil {
		return err
	}
	cache := pebble.NewCache(cacheBytes + statestore.MemTablesBytes)
	defer cache.Unref() // the store has its own reference
	s.states, err = statestore.Open(statestore.Options{
		Dir: o.fs.PathJoin(o.Dir, "state"), FS: o.fs, Logger: o.Logger, OnFatal: onFatal,
		Cache: cache, OnFlushed: onFlushed,
	})
	return err
}

// claim checks that the directory is this node's, and durably takes the next boot number. The number
// follows the clock if it can, so that it also grows if the directory is an older copy.
func (s *stores) claim(o Options) error {
	id, known := s.log.Identity()
	if !known {
		id = logstore.Identity{ClusterID: o.Cluster, Node: o.Self, RandomID: rand.Text(), LastNodes: make([]byte, 8)}
	}
	if id.ClusterID != o.Cluster || id.Node != o.Self {
		return fmt.Errorf("%s belongs to node %d of cluster %q, not to node %d of cluster %q",
			o.Dir, id.Node, id.ClusterID, o.Self, o.Cluster)
	}
	if len(id.LastNodes) != 8 { // the field that the log store leaves to its caller
		return fmt.Errorf("%s belongs to another kind of program", o.Dir)
	}
	s.randomID = id.RandomID
	s.boot = max(binary.BigEndian.Uint64(id.LastNodes)+1, uint64(max(0, time.Now().UnixNano())))
	id.LastNodes = binary.BigEndian.AppendUint64(nil, s.boot)
	return s.log.SetIdentity(id)
}

// close closes the stores that are open.
func (s *stores) close() (err error) {
	if s.states != nil {
		err = s.states.Close()
	}
	if s.log != nil {
		err = errors.Join(err, s.log.Close())
	}
	return err
}
