//go:build process && long

package crowds

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

func goCrowds() []crowd {
	huge, large, event := make([]byte, 16e6), make([]byte, 5e6), make([]byte, 34e3)
	putLarge := func(w *world) error { return errorOf(w.kv.Put(w.ctx, "large", large)) }
	put := func(value []byte) func(*member) error {
		return withClient(func(m *member, kv *client.Client) error {
			m.gather()
			return errorOf(kv.Put(m.ctx, m.key, value))
		})
	}
	return []crowd{
		{name: "requests", size: 16, keyExists: keyExists, member: put(huge)},
		{name: "replies", size: 150, prepare: putLarge, member: withClient(func(m *member, kv *client.Client) error {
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
		releasedClients(huge),
		{name: "connections", size: 500, keyExists: keyExists, member: put(event)},
		{name: "watchers", size: 500, member: withClient(runMirror),
			trigger: func(w *world) error { return errorOf(w.kv.Put(w.ctx, newSetting, event)) }},
	}
}

// startTimeout is how long a Go client tries to connect, or to start a mirror.
const startTimeout = 30 * time.Second

// withClient returns a member that calls f with a client of its own, which has reached the cluster.
func withClient(f func(*member, *client.Client) error) func(*member) error {
	return func(m *member) error {
		kv, err := client.New(client.Options{Servers: m.Servers()})
		if err != nil {
			return err
		}
		defer kv.Close()
		ctx, cancel := context.WithTimeout(m.ctx, startTimeout)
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
	giveUp := time.AfterFunc(startTimeout, cancel)
	mirror, err := kv.Mirror(ctx, "config/")
	if !giveUp.Stop() || err != nil {
		return refusal{fmt.Errorf("the mirror did not start: %w", err)}
	}
	defer mirror.Close()
	m.gather()
	return awaitNewSetting(ctx, mirror)
}

// newSetting is the key that the test writes once all mirrors have started.
const newSetting = "config/new"

func awaitNewSetting(ctx context.Context, mirror *client.Mirror) error {
	for mirror.Err() == nil {
		changed := mirror.Changed()
		if _, found := mirror.Get(newSetting); found {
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
func slowGRPCReaders(name string, value []byte, extraOps ...*flotillav1.Op) crowd {
	var leader string
	request := &flotillav1.Request{Id: 1, Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte("large")}}}}}
	request.Ops = append(request.Ops, extraOps...)
	return crowd{name: name, size: 150,
		prepare: func(w *world) error {
			leader = w.GRPC(w.LeaderOf("large"))
			request.Shard, request.Group = w.Locate("large")
			return errorOf(w.kv.Put(w.ctx, "large", value))
		},
		member: func(m *member) error {
			conn, err := connect(m.ctx, leader)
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

// releasedClients is a crowd of clients of 0.4.0, which do not know that a node can make them wait. All their
// writes must succeed.
func releasedClients(value []byte) crowd {
	var binary string
	return crowd{name: "released", size: 12, keyExists: keyExists,
		prepare: func(w *world) error {
			binary = releases.All[3].Binary(w.t)
			return nil
		},
		member: func(m *member) error {
			// Hundreds of threads would leave the nodes almost no processor time, even with the default of nice.
			put := exec.CommandContext(m.t.Context(), "nice", "-n", "19", binary, "put", m.key, "-", "--server", m.GRPC(0), "--timeout", "10m")
			put.Stdin = bytes.NewReader(value)
			if output, err := put.CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, output)
			}
			return nil
		}}
}
