package virtual

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// lockedMax is how long the keys of a dead client's transaction may stay locked: "usable again within 1.5 s" in
	// docs/reference/faults.md, Transactions.
	lockedMax = 1500 * time.Millisecond
	// releasedMax is how long keys may stay locked after a client has given up on its transaction. The docs give no
	// figure, so it is the time for which the client tries to release the keys: releaseTimeout of internal/routing.
	releasedMax = time.Second
	// retriesMax is "retries a command for up to 2.5 seconds" in docs/redis.md, plus one round trip to the node.
	retriesMax = 2500*time.Millisecond + 2*memnet.Latency
	// txnCount is the number of transactions that a test starts one millisecond apart. A transaction on two groups
	// takes fewer milliseconds than that, so one is at each step of the protocol when the fault begins.
	txnCount = 16
)

// TestWaitsDuringTransactions injects a fault while transactions on two groups are at each of their steps. Neither the
// transactions nor single writes of their keys may wait longer than in any failover.
//
// For a kill, the docs promise only "a short wait". The test uses the limit for a client that dies, because a node
// coordinates the transactions of its Redis clients.
func TestWaitsDuringTransactions(t *testing.T) {
	t.Parallel()
	checkTransactionWaits(t, killedLeader, lockedMax)   // the leader of the deciding group
	checkTransactionWaits(t, killedFollower, lockedMax) // the leader of the other group
	checkTransactionWaits(t, cutSlowLink, failoverMax)
}

func checkTransactionWaits(t *testing.T, f fault, limit time.Duration) {
	t.Run(f.name, func(t *testing.T) {
		runScenario(t, f, "", func(s *scenario) {
			g := newWaitMeter(s)
			_, decidingGroup := s.Locate(g.keys[1])
			s.targetGroup(decidingGroup)
			startInterval := time.Millisecond + s.delay/2
			s.scheduleFault(300*time.Millisecond + 30*s.delay + txnCount*startInterval)
			var pairs [][]string
			for n := range nodes * txnCount {
				c, keys := s.dial(n%nodes), withSuffix(g.keys, n)
				if n < nodes {
					s.mustDo(c, "MSET", keys[0], 0, keys[1], 0) // opens the node's sessions
				}
				pairs = append(pairs, keys)
				s.atOffset(-time.Duration(n/nodes)*startInterval-time.Millisecond/4, func() {
					began := time.Now()
					if _, err := c.do("MSET", keys[0], 100, keys[1], 100); s.checkServed(c, err) {
						g.record(time.Since(began), "MSET at %v, begun %s", c, s.formatFaultOffset(began))
					}
				})
				for _, key := range keys {
					writer := connTo(s.Cluster, s.survivors()[n%2])
					s.atOffset(0, func() {
						_, err := writer.do("APPEND", key, "+")
						s.checkServed(writer, err)
						g.record(time.Since(s.faultAt), "a write at %v of a key of an MSET at %v", writer, c)
					})
				}
			}
			s.runFault()
			s.finish()
			g.checkAtMost(s.t, limit)
			s.checkAllOrNothing(s.dial(0), pairs)
		})
	})
}

func withSuffix(keys []string, suffix any) (result []string) {
	for _, key := range keys {
		result = append(result, fmt.Sprint(key, "-", suffix))
	}
	return result
}

// checkAllOrNothing checks that in each pair, either both values begin with 100 or neither does.
func (s *scenario) checkAllOrNothing(c *conn, pairs [][]string) {
	for _, keys := range pairs {
		values := s.mustDo(c, "MGET", keys[0], keys[1]).([]any)
		if strings.HasPrefix(fmt.Sprint(values[0]), "100") != strings.HasPrefix(fmt.Sprint(values[1]), "100") {
			s.t.Errorf("a transaction has left the keys %q with the values %q, want both or neither written", keys, values)
		}
	}
}

func setBoth(ctx context.Context, kv *client.Client, keys []string) error {
	_, err := kv.Txn().Then(client.PutOp(keys[0], []byte("100")), client.PutOp(keys[1], []byte("100"))).Commit(ctx)
	return err
}

// appendAtFault writes to each key when the fault begins, and records how long that takes.
func (g *waitMeter) appendAtFault(keys []string) {
	for _, key := range keys {
		c := g.dial(0)
		g.atOffset(0, func() {
			_, err := c.do("APPEND", key, "+")
			g.checkServed(c, err)
			g.record(time.Since(g.faultAt), "a write of %s", key)
		})
	}
}

// TestKeysOfAbandonedTransactions lets the client die, or the deadline pass, at each step of a transaction. The keys
// must become writable again in time.
func TestKeysOfAbandonedTransactions(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		process := s.Net.Host("10.1.0.2")
		dial := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return process.DialContext(ctx, "tcp", addr) })
		kv, err := client.New(client.Options{Servers: s.Servers(), Dialer: &client.GRPCDialer{Options: []grpc.DialOption{dial}}})
		if err != nil {
			s.t.Fatal(err)
		}
		defer kv.Close()
		g := newWaitMeter(s)
		if err := setBoth(s.t.Context(), kv, g.keys); err != nil {
			s.t.Fatal(err)
		}
		for _, clientDies := range []bool{false, true} {
			s.scheduleFault(callInterval + 10*txnCount*time.Millisecond)
			var pairs [][]string
			for n := range txnCount {
				keys := withSuffix(g.keys, fmt.Sprint(clientDies, "-", n))
				pairs = append(pairs, keys)
				s.atOffset(-time.Duration(n)*time.Millisecond-time.Millisecond/4, func() {
					deadline := s.faultAt
					if clientDies {
						deadline = deadline.Add(lockedMax)
					}
					ctx, cancel := context.WithDeadline(s.t.Context(), deadline)
					defer cancel()
					setBoth(ctx, kv, keys) // any outcome is allowed
				})
				g.appendAtFault(keys)
			}
			limit := releasedMax
			sleepUntil(s.faultAt)
			if clientDies {
				process.Kill()
				limit = lockedMax
			}
			s.clients.Wait()
			if took := g.checkAtMost(s.t, limit); clientDies && took < callInterval {
				s.t.Error("no key was locked when the client died, so the release of locks was not tested")
			}
			s.checkAllOrNothing(s.dial(0), pairs)
		}
	})
}

// TestAGroupWithoutAMajority checks that requests for a group without a majority fail by their deadline while other
// groups serve. A refused transaction must leave the other groups' keys unlocked (docs/reference/faults.md, Processes and
// Transactions).
func TestAGroupWithoutAMajority(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: nodes, Replicas: 1})
		c.WaitForPreferredLeaders = false
		keys, kv := keyOfEachGroup(c), c.Client()
		configLeader := c.Leader(uint64(raft.ConfigGroup))
		lostKey := keys[slices.IndexFunc(keys, func(key string) bool { return c.LeaderOf(key) != configLeader })]
		victim := c.LeaderOf(lostKey)
		otherKeys := slices.DeleteFunc(keys, func(key string) bool { return c.LeaderOf(key) == victim })
		c.Kill(victim)
		time.Sleep(failoverMax)

		const deadline = time.Second
		conn := connTo(c, configLeader)
		var writeTime maxDuration
		for _, otherKey := range otherKeys {
			ctx, cancel := context.WithTimeout(t.Context(), deadline)
			began := time.Now()
			err := setBoth(ctx, kv, []string{lostKey, otherKey})
			cancel()
			if took := time.Since(began); err == nil || errors.Is(err, client.ErrUnknownOutcome) || took > deadline {
				t.Errorf("a transaction with a deadline of %v: %v after %v, want an error that says that nothing happened", deadline, err, took)
			}
			write := func(cause string) {
				began := time.Now()
				if _, err := conn.do("INCR", otherKey); err != nil {
					t.Errorf("after %s: %v", cause, err)
				}
				writeTime.record(time.Since(began), "a write after %s", cause)
			}
			write("a transaction of a Go client")
			began = time.Now()
			_, err = conn.do("MSET", lostKey, "x", otherKey, "x")
			if took := time.Since(began); !strings.HasPrefix(fmt.Sprint(err), "NOTAPPLIED") || took > retriesMax {
				t.Errorf("MSET: %v after %v, want NOTAPPLIED within %v", err, took, retriesMax)
			}
			write("an MSET")
		}
		writeTime.checkAtMost(t, releasedMax)

		c.Start(victim)
		c.WaitReady(victim)
		wait.WithinPromise(t, releasedMax, func() error { return setBoth(t.Context(), kv, []string{lostKey, otherKeys[0]}) })
	})
}
