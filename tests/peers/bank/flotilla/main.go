// Flotilla measures the bank on package raft/rsm.
package main

import (
	"context"
	"encoding/binary"
	"strconv"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/rsm"
	"github.com/flotilla-kv/flotilla/tests/peers/bank"
)

func main() { bank.Main(map[string]bank.Open{"flotilla": open}) }

func transfer(s *rsm.State, command []byte) ([]byte, error) {
	add := func(account uint16, amount int64) {
		key := strconv.Itoa(int(account))
		value, _ := s.Get(key)
		balance, _ := binary.Varint(value)
		s.Set(key, binary.AppendVarint(value[:0], balance+amount))
	}
	t := bank.Decode(command)
	add(t.From, -int64(t.Amount))
	add(t.To, int64(t.Amount))
	return nil, nil
}

func open(p bank.Place) (groups []bank.Group, err error) {
	self := raft.NodeID(p.Self + 1)
	peers := map[raft.NodeID]string{1: p.Addr(0, 0), 2: p.Addr(1, 0), 3: p.Addr(2, 0)}
	host, err := rsm.Open(rsm.Options{Dir: p.Dir, Self: self, Peers: peers})
	if err != nil {
		return nil, err
	}
	for id := range raft.GroupID(p.Groups) {
		g, err := host.Group(id+1, []raft.NodeID{1, 2, 3}, transfer)
		if err != nil {
			return nil, err
		}
		groups = append(groups, bank.Group{
			Leads: func() bool { return g.Status().Leader == self },
			Propose: func(ctx context.Context, command []byte) error {
				_, err := g.Propose(ctx, command)
				return err
			},
		})
	}
	return groups, nil
}
