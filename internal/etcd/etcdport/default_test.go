package etcdport

import (
	"context"
	"iter"
	"math/rand/v2"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// mixedCluster has keys that are named like virtual etcds. Only "real" holds one. "gone" is deleted after the scan,
// and all others hold strings.
type mixedCluster struct {
	// Client is nil, because only the methods below are called.
	Client
	names []string
}

func (c mixedCluster) Scan(context.Context, ...client.ScanOption) iter.Seq2[client.Item, error] {
	return func(yield func(client.Item, error) bool) {
		for _, name := range c.names {
			if !yield(client.Item{Key: store.Key(name)}, nil) {
				return
			}
		}
	}
}

func (c mixedCluster) Load(name []byte) (keyspace.Stored, bool, error) {
	if string(name) == store.Key("gone") {
		return keyspace.Stored{}, true, nil
	}
	return keyspace.Stored{Version: 1, Body: []byte("x")}, true, nil
}

func (c mixedCluster) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	args := q.Ops[0].GetRun().Args
	if string(args[1]) == store.Key("real") {
		virtual.EmptyCluster{}.Submit(q, done)
		return
	}
	env := &commands.Env{Space: keyspace.New(c, 0), Random: rand.New(rand.NewPCG(1, 1))}
	r := store.Run(env, args)
	done(&flotillav1.Response{Results: []*flotillav1.Result{{Value: r.Append(nil)}}}, nil)
}

func TestOtherKeysDoNotCountAsNamedEtcds(t *testing.T) {
	for want, names := range map[bool][]string{false: {"cache", "gone"}, true: {"cache", "real"}} {
		s := &Server{options: Options{Client: mixedCluster{names: names}}}
		s.namedEtcds.lock = make(chan struct{}, 1)
		if got, err := s.hasNamedEtcds(t.Context(), true /* mustBeFresh */); got != want || err != nil {
			t.Errorf("with the keys %s: got %v (%v), want %v", names, got, err, want)
		}
	}
}
