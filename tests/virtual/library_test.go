package virtual

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"reflect"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/lossy"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// lossyClient returns a client at a host of its own that loses one answer in ten.
func (s *scene) lossyClient(ip string) *client.Client {
	host := s.Net.Host(ip)
	dial := func(ctx context.Context, addr string) (net.Conn, error) { return host.DialContext(ctx, "tcp", addr) }
	options := []grpc.DialOption{grpc.WithContextDialer(dial), lossy.DialOption(func() bool { return rand.N(10) == 0 })}
	dialer := &client.GRPCDialer{Options: options}
	c, err := client.New(client.Options{Servers: s.Servers(), Timeout: recoveryMax, Dialer: dialer})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close(); host.Kill() })
	return c
}

// TestLocksUpdatesAndMirrors runs three workloads through each fault.
func TestLocksUpdatesAndMirrors(t *testing.T) {
	throughFaults(t, "{app}", func(s *scene) {
		s.plan(500 * time.Millisecond)
		checks := []func(){s.contend(), s.count(), s.mirror()}
		s.suffer()
		s.finish()
		for _, check := range checks {
			check()
		}
	})
}

// contend lets three clients take turns with a lock. The second holder is cut off and never unlocks.
func (s *scene) contend() (check func()) {
	var mu sync.Mutex
	var holders []*client.Lock
	for i := range 3 {
		ip := fmt.Sprint("10.2.0.", i+1)
		c := s.lossyClient(ip)
		s.clients.Go(func() {
			for turn := 0; turn < 2; turn++ {
				lock, err := c.Lock(s.t.Context(), s.key, client.LockTTL(2*time.Second))
				if err != nil {
					s.t.Errorf("Lock: %v", err)
					return
				}
				mu.Lock()
				for _, earlier := range holders {
					if earlier.Context().Err() == nil || earlier.Token() >= lock.Token() {
						s.t.Errorf("token %d follows %d: %v", lock.Token(), earlier.Token(), earlier.Err())
					}
				}
				holders = append(holders, lock)
				second := len(holders) == 2
				mu.Unlock()
				if second {
					for _, n := range s.Nodes {
						s.Net.Cut(ip, n.Host)
					}
					time.Sleep(faultLasts)
					c.Close() // the end of the fault may have healed this cut too
					return
				}
				time.Sleep(7 * pace)
				lock.Unlock(s.t.Context()) // the fault may have ended it
			}
		})
	}
	return func() {
		if len(holders) < 5 {
			s.t.Errorf("the lock was acquired %d times", len(holders))
		}
	}
}

// count lets two clients move units from one group to another. The accounts must show each success once.
func (s *scene) count() (check func()) {
	keys, c := keyOfEachGroup(s.Cluster), s.lossyClient("10.2.1.1")
	var moved atomic.Int64
	move := func(by int) (to int, err error) {
		err = c.Update(s.t.Context(), func(tx *client.Tx) error {
			var n [2]int
			for i := range n {
				item, err := tx.Get(keys[i])
				if err != nil && !errors.Is(err, client.ErrNotFound) {
					return err
				}
				n[i], _ = strconv.Atoi(string(item.Value))
			}
			if to = n[1] + by; n[0]+n[1] != 0 {
				s.t.Errorf("a transaction has read %v", n)
			}
			tx.Put(keys[0], []byte(strconv.Itoa(n[0]-by)))
			tx.Put(keys[1], []byte(strconv.Itoa(to)))
			return nil
		})
		return to, err
	}
	for range 2 {
		s.every(4*pace, func() {
			if _, err := move(1); err != nil {
				s.t.Errorf("Update: %v", err)
			}
			moved.Add(1)
		})
	}
	return func() {
		if got, err := move(0); err != nil || int64(got) != moved.Load() {
			s.t.Errorf("the account has %d, %v, want %d", got, err, moved.Load())
		}
	}
}

// mirror changes keys of several shards. At rest, a mirror and one that is loaded then must equal a scan.
func (s *scene) mirror() (check func()) {
	c, ctx := s.Client(), s.t.Context()
	load := func() *client.Mirror {
		m, err := c.Mirror(ctx, "m/")
		if err != nil {
			s.t.Fatal(err)
		}
		return m
	}
	first := load()
	s.every(pace, func() {
		key := fmt.Sprint("m/", rand.N(3), []string{s.key, "a", "b"}[rand.N(3)])
		switch rand.N(10) { // errors do not matter
		case 0:
			c.Clear(ctx, client.Prefix(key[:3]))
		case 1:
			c.Delete(ctx, key)
		case 2:
			c.Put(ctx, key, nil, client.TTL(pace))
		default:
			c.Put(ctx, key, []byte(time.Now().String()))
		}
	})
	return func() {
		time.Sleep(2 * pace) // keys expire
		var want []client.Item
		for item, err := range c.Scan(ctx, client.Prefix("m/")) {
			if err != nil {
				s.t.Fatal(err)
			}
			want = append(want, item)
		}
		equals := func(m *client.Mirror) error {
			if got := m.Items(); !reflect.DeepEqual(got, want) {
				return fmt.Errorf("the mirror has %v, want %v", got, want)
			}
			return m.Err()
		}
		if err := equals(load()); err != nil {
			s.t.Error(err)
		}
		wait.Promised(s.t, recoveryMax, func() error { return equals(first) })
	}
}
