package client

import (
	"math/rand/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// runCommands runs Redis commands as the nodes do, on keys in any shards.
func (f *fakeCluster) runCommands(q *flotillav1.Request) *flotillav1.Response {
	env := &commands.Env{Space: keyspace.New(f, 1_000), Random: rand.New(rand.NewPCG(1, 2))}
	response := &flotillav1.Response{Compared: true}
	for _, c := range q.GetCompares() {
		if c.GetTarget() != flotillav1.Compare_VERSION {
			return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: "a request with Redis commands can only compare versions"}
		}
		response.Compared = response.Compared && env.Space.Stored(c.GetKey()).HasVersion(c.GetVersion())
	}
	for _, op := range q.GetOps() {
		if op.GetRun() == nil || len(q.GetOtherwise()) > 0 {
			return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: "a request has either Redis commands or other operations"}
		}
		if response.Compared {
			env.Space.Select(int(op.GetRun().GetDatabase()))
			r := commands.Run(env, op.GetRun().GetArgs())
			response.Results = append(response.Results, &flotillav1.Result{Value: r.Append(nil)})
		}
	}
	changes, _ := env.Space.Take()
	for _, c := range changes {
		shard := f.shardOf(c.Key)
		shard.writeCount++
		if c.Deleted {
			delete(shard.items, string(c.Key))
			continue
		}
		shard.items[string(c.Key)] = &fakeItem{value: c.Body, version: shard.writeCount, expireAtMS: c.Expires, kind: c.Kind}
	}
	return response
}

// Load implements keyspace.Source.
func (f *fakeCluster) Load(key []byte) (keyspace.Stored, bool, error) {
	item := f.shardOf(key).items[string(key)]
	if item == nil {
		return keyspace.Stored{}, true, nil
	}
	return keyspace.Stored{Version: item.version, Expires: item.expireAtMS, Kind: item.kind, Body: item.value}, true, nil
}

func (f *fakeCluster) shardOf(key []byte) *fakeShard {
	return f.shards[shardmap.Shard(key, fakeShards)]
}
