// Package crowd has the crowds that tests send to the ports of real nodes.
//
// A crowd is a large number of clients that do the same thing at the same time. Each of them is a member. A crowd can
// keep the Go runtime busy for seconds, so a client whose latency matters must run in another process.
package crowd

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const (
	// Timeout is how long a client waits for a response or a refusal.
	Timeout = 90 * time.Second
	// stayTime is how long slow readers wait before they read, and how long repeating clients repeat.
	stayTime = 4 * time.Second
)

// Crowd is many clients that load one port in the same way.
type Crowd struct {
	Name string
	// Size is the number of members.
	Size int
	// prepare writes the data that the crowd reads. It may be nil.
	prepare func(*Site) error
	// member runs one client. It returns nil if it was served, and a refusal if it was clearly refused.
	member func(*member) error
	// trigger runs once all members have called gather or have ended. It may be nil.
	trigger func(*Site) error
	// keyExists reports whether a member's key exists. It is nil if members do not write.
	keyExists func(s *Site, key string) (bool, error)
}

// At returns the crowds of a port, which is "redis", "etcd" or "go".
func At(port string) []Crowd {
	return map[string]func() []Crowd{"redis": redisCrowds, "etcd": etcdCrowds, "go": goCrowds}[port]()
}

// refusal is an error which says that the request had no effect.
type refusal struct{ error }

// wrongResponse is an error which says that a response had the wrong content.
type wrongResponse struct{ error }

// Target describes the cluster that crowds visit.
type Target struct {
	// Servers has the gRPC addresses of the nodes.
	Servers []string
	// RESP and Etcd are the addresses that all Redis and etcd clients use.
	RESP, Etcd string
	// Patience is how long the steps before and after a visit are repeated if they fail, as they may during faults.
	Patience time.Duration
	// OtherRESP is the Redis port at which messages are published to the crowd.
	OtherRESP string
}

// Site is a target, with the clients that prepare and check the visits of crowds.
type Site struct {
	Target
	ctx      context.Context
	kv       *client.Client
	etcd     pb.KVClient
	etcdConn *grpc.ClientConn
}

// Open connects to a target. All later calls end with ctx.
func Open(ctx context.Context, target Target) (*Site, error) {
	conn, err := Connect(ctx, target.Etcd)
	if err != nil {
		return nil, err
	}
	kv, err := client.New(client.Options{Servers: target.Servers, Timeout: wait.Deadline})
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &Site{Target: target, ctx: ctx, kv: kv, etcd: pb.NewKVClient(conn), etcdConn: conn}, nil
}

// Close closes the clients of the site.
func (s *Site) Close() error { return errors.Join(s.kv.Close(), s.etcdConn.Close()) }

// persist calls step until it succeeds, or until Patience has passed. A step must be harmless to repeat.
func (s *Site) persist(step func() error) error {
	deadline := time.Now().Add(s.Patience)
	for {
		if err := step(); err == nil || !time.Now().Before(deadline) {
			return err
		}
		time.Sleep(time.Second)
	}
}

// member is one client of a crowd.
type member struct {
	*Site
	// ctx ends when the visit has lasted for Timeout.
	ctx context.Context
	key string
	// gather waits until all other members have called it too, or have ended.
	gather func()
}

func memberKey(i int) string { return fmt.Sprint("member/", i) }

// Prepare writes the data that the crowd reads.
func (c Crowd) Prepare(s *Site) error {
	if c.prepare == nil {
		return nil
	}
	return s.persist(func() error { return c.prepare(s) })
}

// Visit runs all members, and returns their outcomes for Judge.
func (c Crowd) Visit(s *Site) (outcomes []error, err error) {
	ctx, cancel := context.WithTimeout(s.ctx, Timeout)
	defer cancel()
	outcomes = make([]error, c.Size)
	var gathering, running sync.WaitGroup
	gathering.Add(len(outcomes))
	for i := range outcomes {
		arrive := sync.OnceFunc(gathering.Done)
		gather := func() {
			arrive()
			gathering.Wait()
		}
		running.Go(func() {
			defer arrive()
			outcomes[i] = c.member(&member{Site: s, ctx: ctx, key: memberKey(i), gather: gather})
		})
		time.Sleep(500 * time.Microsecond) // The kernel drops connections if its backlog is full.
	}
	gathering.Wait()
	if c.trigger != nil {
		withTimeout := *s
		withTimeout.ctx = ctx
		if err = c.trigger(&withTimeout); err != nil {
			err = fmt.Errorf("the write for the watchers: %w", err)
			cancel()
		}
	}
	running.Wait()
	return outcomes, err
}

// Verdict sorts the members of a crowd by their outcomes.
type Verdict struct {
	Served int
	// Refused has the errors which said that the request had no effect.
	Refused []error
	// Unclear has the other errors that members got, such as timeouts.
	Unclear []error
	// Wrong describes each response that had the wrong content, or that the stored keys contradict.
	Wrong []error
}

// Judge sorts the outcomes of a visit. It checks that a member's write took effect if it was served, and did not if it
// was refused.
func (c Crowd) Judge(s *Site, outcomes []error) (v Verdict) {
	for i, outcome := range outcomes {
		switch {
		case outcome == nil:
			v.Served++
		case errors.As(outcome, new(refusal)):
			v.Refused = append(v.Refused, outcome)
		case errors.As(outcome, new(wrongResponse)):
			v.Wrong = append(v.Wrong, outcome)
			continue
		default:
			v.Unclear = append(v.Unclear, outcome)
			continue
		}
		if c.keyExists == nil {
			continue
		}
		var exists bool
		err := s.persist(func() (err error) {
			exists, err = c.keyExists(s, memberKey(i))
			return err
		})
		if err != nil || exists != (outcome == nil) {
			v.Wrong = append(v.Wrong, fmt.Errorf("the write of %s ended with %v, but the key exists: %v (%v)", memberKey(i), outcome, exists, err))
		}
	}
	return v
}

// CleanUp deletes the keys that would mislead the next crowd at the same site.
func (c Crowd) CleanUp(s *Site) error {
	keys := []client.Op{client.DeleteOp(NewSetting)}
	if c.keyExists != nil {
		for i := range c.Size {
			keys = append(keys, client.DeleteOp(memberKey(i)))
		}
	}
	return s.persist(func() error {
		return errors.Join(errorOf(s.kv.Txn().Then(keys...).Commit(s.ctx)), deleteEtcdKeys(s))
	})
}

// repeat calls f for stayTime, or until it fails.
func repeat(f func() error) error {
	for end := time.Now().Add(stayTime); time.Now().Before(end); {
		if err := f(); err != nil {
			return err
		}
	}
	return nil
}

func wantLength(got, want int) error {
	if got != want {
		return wrongResponse{fmt.Errorf("got %d bytes or keys, want %d", got, want)}
	}
	return nil
}

func errorOf[T any](_ T, err error) error { return err }
