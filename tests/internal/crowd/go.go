package crowd

import (
	"context"
	"errors"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func goCrowds() []Crowd {
	huge, large, event := make([]byte, 16e6), make([]byte, 5e6), make([]byte, 34e3)
	putLarge := func(s *Site) error { return errorOf(s.kv.Put(s.ctx, "large", large)) }
	put := func(value []byte) func(*member) error {
		return withClient(func(m *member, kv *client.Client) error {
			m.gather()
			return errorOf(kv.Put(m.ctx, m.key, value))
		})
	}
	return []Crowd{
		{Name: "requests", Size: 16, keyExists: keyExists, member: put(huge)},
		{Name: "replies", Size: 150, prepare: putLarge, member: withClient(func(m *member, kv *client.Client) error {
			m.gather()
			return repeat(func() error {
				item, err := kv.Get(m.ctx, "large")
				if err != nil {
					return err
				}
				return wantLength(len(item.Value), len(large))
			})
		})},
		slowGRPCReaders("slow", large),
		slowGRPCReaders("transactions", large, &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte("{large}.read")}}}),
		{Name: "connections", Size: 500, keyExists: keyExists, member: put(event)},
		{Name: "watchers", Size: 500, member: withClient(runMirror),
			trigger: func(s *Site) error { return errorOf(s.kv.Put(s.ctx, NewSetting, event)) }},
	}
}

// StartTimeout is how long a Go client tries to connect, or to start a mirror.
const StartTimeout = 30 * time.Second

// withClient returns a member that calls f with a client of its own, which has reached the cluster.
func withClient(f func(*member, *client.Client) error) func(*member) error {
	return func(m *member) error {
		kv, err := client.New(client.Options{Servers: m.Servers})
		if err != nil {
			return err
		}
		defer kv.Close()
		ctx, cancel := context.WithTimeout(m.ctx, StartTimeout)
		defer cancel()
		if _, err := kv.Get(ctx, m.key); !errors.Is(err, client.ErrNotFound) {
			return refusal{err}
		}
		err = f(m, kv)
		if errors.Is(err, client.ErrBusy) && !errors.Is(err, client.ErrUnknownOutcome) {
			return refusal{err}
		}
		return err
	}
}

func runMirror(m *member, kv *client.Client) error {
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	giveUp := time.AfterFunc(StartTimeout, cancel)
	mirror, err := kv.Mirror(ctx, "config/")
	if !giveUp.Stop() || err != nil {
		return refusal{fmt.Errorf("the mirror did not start: %w", err)}
	}
	defer mirror.Close()
	m.gather()
	return AwaitNewSetting(ctx, mirror)
}

// NewSetting is the key that the test writes once all mirrors have started.
const NewSetting = "config/new"

// AwaitNewSetting waits until a mirror has the key NewSetting.
func AwaitNewSetting(ctx context.Context, mirror *client.Mirror) error {
	for mirror.Err() == nil {
		changed := mirror.Changed()
		if _, found := mirror.Get(NewSetting); found {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return mirror.Err()
}

// slowGRPCReaders is a crowd that uses plain gRPC, because the Go client always reads at once.
func slowGRPCReaders(name string, value []byte, extraOps ...*flotillav1.Op) Crowd {
	var leader string
	request := &flotillav1.Request{Id: 1, Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte("large")}}}}}
	request.Ops = append(request.Ops, extraOps...)
	return Crowd{Name: name, Size: 150,
		prepare: func(s *Site) (err error) {
			request.Shard, request.Group, leader, err = s.locate("large")
			return errors.Join(err, errorOf(s.kv.Put(s.ctx, "large", value)))
		},
		member: func(m *member) error {
			conn, err := Connect(m.ctx, leader)
			if err != nil {
				return err
			}
			defer conn.Close()
			m.gather()
			var r flotillav1.Response
			err = callAndReadLate(m, conn, flotillav1.KV_Do_FullMethodName, request, &r, stayTime)
			switch {
			case err != nil:
				return classify(err)
			case r.Code == flotillav1.Code_BUSY:
				return refusal{errors.New(r.Message)}
			case len(r.Results) != len(request.Ops):
				return fmt.Errorf("%v: %s", r.Code, r.Message)
			}
			return wantLength(len(r.Results[0].Value), len(value))
		}}
}

// locate returns the shard and the group of a key, and the gRPC address of the group's leader.
func (s *Site) locate(key string) (shard, group uint64, leader string, err error) {
	conn, err := Connect(s.ctx, s.Servers[0])
	if err != nil {
		return 0, 0, "", err
	}
	defer conn.Close()
	m, mapErr := flotillav1.NewClusterClient(conn).GetMap(s.ctx, &flotillav1.GetMapRequest{AnyHash: true})
	status, statusErr := flotillav1.NewClusterClient(conn).GetStatus(s.ctx, new(flotillav1.GetStatusRequest))
	if err := errors.Join(mapErr, statusErr); err != nil {
		return 0, 0, "", err
	}
	shard = uint64(shardmap.Sharding{Shards: len(m.Shards), Hash: shardmap.Hash(m.Hash)}.Shard([]byte(key)))
	group = m.Shards[shard].Group
	for _, g := range status.Groups {
		for _, n := range m.Nodes {
			if g.Id == group && n.Id == g.LeaderNode {
				return shard, group, n.Addr, nil
			}
		}
	}
	return 0, 0, "", fmt.Errorf("group %d has no leader", group)
}
