package main

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/flotilla-kv/flotilla/tests/peers/bank"
)

// hashiBank is the state machine. A copy of it serves as a snapshot.
type hashiBank struct{ balances }

func (b *hashiBank) Apply(l *raft.Log) any {
	b.transfer(l.Data)
	return nil
}

func (b *hashiBank) Snapshot() (raft.FSMSnapshot, error) { return &hashiBank{b.balances}, nil }
func (b *hashiBank) Release()                            {}

func (b *hashiBank) Restore(r io.ReadCloser) error {
	return binary.Read(r, binary.BigEndian, b.balances[:])
}

func (b *hashiBank) Persist(sink raft.SnapshotSink) error {
	if err := binary.Write(sink, binary.BigEndian, b.balances[:]); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func openHashicorp(p bank.Place) (groups []bank.Group, err error) {
	for group := range p.Groups {
		r, err := startHashicorp(p, group)
		if err != nil {
			return nil, err
		}
		groups = append(groups, bank.Group{
			Leads:   func() bool { return r.State() == raft.Leader },
			Propose: func(_ context.Context, command []byte) error { return r.Apply(command, 0 /* no timeout */).Error() },
		})
	}
	return groups, nil
}

// startHashicorp starts a replica with its own log and port. It uses the largest batches that the
// library allows.
func startHashicorp(p bank.Place, group int) (*raft.Raft, error) {
	dir := filepath.Join(p.Dir, strconv.Itoa(group))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	// The default options sync each write.
	log, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(dir, "raft.db")})
	if err != nil {
		return nil, err
	}
	logCache, cacheErr := raft.NewLogCache(1024, log)
	snapshots, snapshotsErr := raft.NewFileSnapshotStore(dir, 1 /* retain */, io.Discard)
	transport, err := raft.NewTCPTransport(p.Addr(p.Self, group), nil /* advertise */, 3 /* maxPool */, 10*time.Second, io.Discard)
	if err := errors.Join(cacheErr, snapshotsErr, err); err != nil {
		return nil, err
	}
	config := raft.DefaultConfig()
	config.LocalID, config.LogLevel = raft.ServerID(p.Addr(p.Self, group)), "off"
	config.BatchApplyCh, config.MaxAppendEntries = true, 1024
	var membership raft.Configuration
	for node := range bank.Nodes {
		addr := p.Addr(node, group)
		membership.Servers = append(membership.Servers, raft.Server{ID: raft.ServerID(addr), Address: raft.ServerAddress(addr)})
	}
	if err := raft.BootstrapCluster(config, logCache, log, snapshots, transport, membership); err != nil {
		return nil, err
	}
	return raft.NewRaft(config, new(hashiBank), logCache, log, snapshots, transport)
}
