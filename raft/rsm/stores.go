package rsm

import (
	"errors"
	"io/fs"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// cacheBytes is the size of the state store's block cache, without the memory for Pebble's memtables.
const cacheBytes = 128 << 20

// stores are a host's data on disk.
type stores struct {
	log    *logstore.Store
	states *statestore.Store

	// logDamaged is signaled when a read of the log finds damage, so that Host.checkFiles checks the files early.
	logDamaged chan struct{}

	identity identity
	// randomID identifies the data directory.
	randomID string
	// boot is this process's boot number. It increases with each start on the same directory.
	boot uint64
}

// open opens the stores. After an error the caller must still call close.
func (s *stores) open(o Options, onFatal func(error), onFlushed func(), onDamage func(raft.ReplicaKey)) (err error) {
	if err := datadir.OfHost().Check(o.fs, o.Dir); err != nil {
		return err
	}
	if err := datadir.CheckNotDiverged(o.fs, o.Dir); err != nil {
		return err
	}
	s.logDamaged = make(chan struct{}, 1)
	s.log, err = logstore.Open(logstore.Options{
		Dir: o.fs.PathJoin(o.Dir, datadir.LogDir), FS: o.fs, Logger: o.Logger, OnFatal: onFatal,
		OnDamage: func() { wakeup.Send(s.logDamaged) },
		Applied:  datadir.AppliedIndexReader(o.fs, o.Dir),
	})
	if err != nil {
		return err
	}
	stateDir := o.fs.PathJoin(o.Dir, datadir.StateDir)
	logIdentity, _ := s.log.Identity()
	hasOwner, err := datadir.CheckOwner(o.fs, stateDir, logIdentity.RandomID)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	record, err := s.identity.claim(s.log, o)
	if err != nil {
		return err
	}
	s.randomID = record.Dir
	s.boot = record.Boot
	cache := pebble.NewCache(cacheBytes + statestore.MemTablesBytes)
	// The store holds its own reference.
	defer cache.Unref()
	s.states, err = statestore.Open(statestore.Options{
		Dir: stateDir, FS: o.fs, Logger: o.Logger, OnFatal: onFatal,
		Cache: cache, OnFlushed: onFlushed, OnDamage: onDamage, OnMended: onDamage, PrepareOnDamage: true,
		Replicas: func() []raft.ReplicaKey { return datadir.Replicas(s.log) },
	})
	if err != nil || hasOwner {
		return err
	}
	return datadir.MarkOwner(o.fs, stateDir, s.randomID)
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
