package store

import (
	"math/rand/v2"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// This file runs operations outside a Raft group: on an empty etcd, and on the stored head of an etcd.

// oneKey is a keyspace.Source that has only the key of a virtual etcd, without the pages of its maps.
type oneKey struct {
	name   string
	stored keyspace.Stored
}

// Load implements keyspace.Source.
func (k oneKey) Load(name []byte) (keyspace.Stored, bool, error) {
	if string(name) != k.name {
		return keyspace.Stored{}, true, nil
	}
	return k.stored, true, nil
}

// env returns a deterministic environment for operations on the key.
func (k oneKey) env() *commands.Env {
	env := &commands.Env{Space: keyspace.New(k, 0), Random: rand.New(rand.NewPCG(1, 1))}
	env.Space.DrawIDs(env.Random.Uint64)
	return env
}

// RunOnEmpty is Run for a virtual etcd that has just been created. Nothing is stored.
func RunOnEmpty(args [][]byte) reply.Reply {
	env := oneKey{}.env()
	if _, err := run(env, args[1], operations[Create.name], []byte("{}")); err != nil {
		return replyOf(nil, err)
	}
	return Run(env, args)
}

// RestoreIncrement is how far a restore raises the revision by default. The raise is needed because clients may
// have seen revisions that the backup lacks.
const RestoreIncrement = 10_000_000_000

// RestoreBase returns the base revision for a restore at the given time. A restored etcd starts at or above the base
// plus the restore's increment. The base grows by 100,000 a second, which is faster than an etcd can write. So a
// restore starts above the revisions used since any earlier restore, without having to know them. The base has at most
// 14 digits until 2056, so Lua scripts print it exactly.
func RestoreBase(unixMs int64) int64 {
	const startOf2025, revisionsPerMs = 1_735_689_600_000, 100
	return max(0, unixMs-startOf2025) * revisionsPerMs
}

// IncrementMax limits how far an operator can raise a revision at once, to keep revisions from overflowing.
const IncrementMax = 1_000_000_000_000_000

// RestoredValue returns the type and value with which a key of a backup is restored. If the revision of a virtual etcd is
// below startRevision, it is set to startRevision. Otherwise, increment is added to it. All older revisions count as
// compacted, so watchers that resume learn that they have to read everything again. Other keys stay as they are.
func RestoredValue(kind byte, value []byte, startRevision, increment int64) (byte, []byte) {
	if keyspace.Kind(kind).Plain() != keyspace.KindEtcd {
		return kind, value
	}
	e := openStored(kind, value)
	if e.loading != 0 {
		return kind, value
	}
	if e.revision < startRevision {
		e.revision = startRevision
	} else {
		e.revision += increment
	}
	e.compacted = e.revision
	e.retention = retention{}
	e.planSweep()
	e.save()
	for _, c := range e.space.Changes() {
		if !c.Page {
			kind, value = byte(c.Kind), c.Body
		}
	}
	return kind, value
}

// nearlyFullPercent is how full an etcd must be to get a warning.
const nearlyFullPercent = 80

// Usage is the size of a virtual etcd, with the settings that govern it.
type Usage struct {
	Name                           string
	Bytes, MaxBytes, KeepRevisions int64
}

// NearlyFull returns the usage of the etcd in a stored record, and whether it deserves a warning. The result is false for
// all other records. It reads no pages.
func NearlyFull(key []byte, kind byte, value []byte) (Usage, bool) {
	name, isEtcdKey := NameOf(string(key))
	if !isEtcdKey || keyspace.Kind(kind).Plain() != keyspace.KindEtcd {
		return Usage{}, false
	}
	e := openStored(kind, value)
	return Usage{name, int64(e.tables.Bytes()), e.MaxBytes, e.KeepRevisions}, e.isFullerThan(nearlyFullPercent)
}

// openStored opens the head of a stored etcd.
func openStored(kind byte, value []byte) *etcd {
	source := oneKey{Key(Default), keyspace.Stored{Version: 1, Kind: keyspace.Kind(kind), Body: value}}
	env := source.env()
	e := newEtcd(env, env.Space.Key([]byte(source.name)))
	e.open()
	return e
}
