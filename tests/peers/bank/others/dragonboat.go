package main

import (
	"context"
	"encoding/binary"
	"io"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	sm "github.com/lni/dragonboat/v4/statemachine"

	"github.com/flotilla-kv/flotilla/tests/peers/bank"
)

type dragonBank struct{ balances }

func (b *dragonBank) Update(e sm.Entry) (sm.Result, error) {
	b.transfer(e.Cmd)
	return sm.Result{}, nil
}

func (b *dragonBank) Lookup(any) (any, error) { return b.balances, nil }
func (b *dragonBank) Close() error            { return nil }

func (b *dragonBank) SaveSnapshot(w io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	return binary.Write(w, binary.BigEndian, b.balances[:])
}

func (b *dragonBank) RecoverFromSnapshot(r io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	return binary.Read(r, binary.BigEndian, b.balances[:])
}

// openDragonboat uses the library's default log store, and Flotilla's election timeouts.
func openDragonboat(p bank.Place) (groups []bank.Group, err error) {
	self := uint64(p.Self + 1)
	members := map[uint64]string{1: p.Addr(0, 0), 2: p.Addr(1, 0), 3: p.Addr(2, 0)}
	host, err := dragonboat.NewNodeHost(config.NodeHostConfig{
		NodeHostDir: p.Dir, RTTMillisecond: 50, RaftAddress: members[self],
	})
	if err != nil {
		return nil, err
	}
	create := func(_, _ uint64) sm.IStateMachine { return new(dragonBank) }
	for id := uint64(1); id <= uint64(p.Groups); id++ {
		err := host.StartReplica(members, false /* join */, create, config.Config{
			ShardID: id, ReplicaID: self, ElectionRTT: 10, HeartbeatRTT: 2, CheckQuorum: true,
			SnapshotEntries: 1_000_000, CompactionOverhead: 10_000,
		})
		if err != nil {
			return nil, err
		}
		session := host.GetNoOPSession(id)
		groups = append(groups, bank.Group{
			Leads: func() bool {
				leader, _, known, _ := host.GetLeaderID(id)
				return known && leader == self
			},
			Propose: func(ctx context.Context, command []byte) error {
				_, err := host.SyncPropose(ctx, session, command)
				return err
			},
		})
	}
	return groups, nil
}
