package verify

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// fakeCluster is a connection to a cluster of one node, in which each check takes a second.
type fakeCluster struct {
	mu     sync.Mutex
	status *v1.ClusterStatus
	// compare returns the verdict for a group, and may change the status. attempt starts at
	// 1.
	compare func(group uint64, attempt int) (v1.ReplicaVerdict_Kind, error)
	// filesErr is the result of each check of files.
	filesErr            error
	attempts            map[uint64]int
	running, maxRunning int
}

func newFakeCluster(groups int) *fakeCluster {
	c := &fakeCluster{attempts: make(map[uint64]int), status: &v1.ClusterStatus{ClusterId: "c", Level: protocol.Highest,
		Verification: new(v1.Verification), Nodes: []*v1.NodeStatus{{Node: &v1.Node{Id: 1, State: "up"}}}}}
	c.compare = func(uint64, int) (v1.ReplicaVerdict_Kind, error) { return v1.ReplicaVerdict_EQUAL, nil }
	for id := range uint64(groups) {
		c.status.Groups = append(c.status.Groups, &v1.GroupStatus{Id: id + 1, Replicas: []*v1.ReplicaStatus{{NodeId: 1}}})
	}
	return c
}

func (c *fakeCluster) Invoke(_ context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	proto.Merge(reply.(proto.Message), c.status)
	return nil
}

func (c *fakeCluster) NewStream(ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	c.count(1)
	defer c.count(-1)
	return &fakeStream{cluster: c}, tick.Sleep(ctx, time.Second)
}

func (c *fakeCluster) count(change int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running += change
	c.maxRunning = max(c.maxRunning, c.running)
}

type fakeStream struct {
	grpc.ClientStream
	cluster *fakeCluster
	request any
}

func (s *fakeStream) CloseSend() error { return nil }

func (s *fakeStream) SendMsg(m any) error {
	s.request = m
	return nil
}

func (s *fakeStream) RecvMsg(m any) error {
	if s.request == nil {
		return io.EOF
	}
	r, isComparison := s.request.(*v1.CompareGroupRequest)
	s.request = nil
	if !isComparison {
		return s.cluster.filesErr
	}
	c := s.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	c.attempts[r.Group]++
	kind, err := c.compare(r.Group, c.attempts[r.Group])
	m.(*v1.CheckProgress).Verdicts = []*v1.ReplicaVerdict{{Group: r.Group, NodeId: 1, Kind: kind}}
	return err
}

func TestOnlyALaterCheckProvesARepair(t *testing.T) {
	const equal, missed, different = v1.ReplicaVerdict_EQUAL, v1.ReplicaVerdict_NOT_CHECKED, v1.ReplicaVerdict_DIFFERENT
	for _, test := range []struct {
		// first is the verdict of the first comparison, and later is that of all further ones.
		first, later v1.ReplicaVerdict_Kind
		ok, isIntact bool
		summary      string
	}{
		{first: missed, later: equal, ok: true, isIntact: true, summary: "no damage found"},
		{first: missed, later: missed, summary: "no damage found; not everything could be checked"},
		{first: different, later: equal, isIntact: true, summary: "1 finding of damage, 1 repaired"},
		{first: different, later: different, summary: "1 finding of damage, 0 repaired"},
		{first: different, later: missed, summary: "1 finding of damage, 0 repaired; not everything could be checked"},
	} {
		bubble.Test(t, func(t *testing.T) {
			c := newFakeCluster(1)
			c.compare = func(_ uint64, attempt int) (v1.ReplicaVerdict_Kind, error) {
				if attempt == 1 {
					return test.first, nil
				}
				return test.later, nil
			}
			r, err := Run(t.Context(), Options{RepairTimeout: time.Hour}, c)
			if err != nil || r.OK != test.ok || r.IsIntact != test.isIntact || r.Summary() != test.summary || r.TookMs > 30_000 {
				t.Errorf("with the verdicts %v and then %v, Run returned %+v and the error %v, which differs from the case", test.first, test.later, r, err)
			}
		})
	}
}

// The replica is not checked, and becomes a voter during the comparison.
func TestOnlyAnUncheckedVoterFails(t *testing.T) {
	for name, test := range map[string]struct {
		before        *v1.ReplicaStatus
		isDamaged, ok bool
	}{
		"a voter":           {before: &v1.ReplicaStatus{NodeId: 1, Role: "follower"}},
		"a learner":         {before: &v1.ReplicaStatus{NodeId: 1, Role: "learner"}, ok: true},
		"no member yet":     {before: &v1.ReplicaStatus{NodeId: 2, Role: "leader"}, ok: true},
		"a damaged learner": {before: &v1.ReplicaStatus{NodeId: 1, Role: "learner"}, isDamaged: true},
	} {
		bubble.Test(t, func(t *testing.T) {
			c := newFakeCluster(1)
			c.status.Groups[0].Replicas[0] = test.before
			if test.isDamaged {
				c.status.Verification.Damaged = []*v1.DamagedReplica{{Group: 1, NodeId: 1}}
			}
			c.compare = func(uint64, int) (v1.ReplicaVerdict_Kind, error) {
				c.status.Groups[0].Replicas[0] = &v1.ReplicaStatus{NodeId: 1, Role: "follower"}
				return v1.ReplicaVerdict_NOT_CHECKED, nil
			}
			r, err := Run(t.Context(), Options{}, c)
			if err != nil || r.OK != test.ok || (len(r.Skipped) == 1) != test.ok || (len(r.NotChecked) == 0) != test.ok {
				t.Errorf("%s: got %+v and the error %v, want ok = %v", name, r, err, test.ok)
			}
		})
	}
}

func TestANodeWithOnlyLearnersMustRespond(t *testing.T) {
	for _, o := range []Options{{}, {Node: 1}, {Group: 1}, {Node: 1, Group: 1}} {
		bubble.Test(t, func(t *testing.T) {
			c := newFakeCluster(1)
			c.status.Groups[0].Replicas[0].Role = "learner"
			c.compare = func(uint64, int) (v1.ReplicaVerdict_Kind, error) { return v1.ReplicaVerdict_NOT_CHECKED, nil }
			if r, err := Run(t.Context(), o, c); err != nil || !r.OK || r.Summary() != "no damage found; 1 new replica skipped" {
				t.Errorf("with %+v: got %+v and the error %v, want a success that mentions the skipped replica", o, r, err)
			}
			c.status.Nodes[0] = &v1.NodeStatus{Node: &v1.Node{Id: 1, State: "down"}, Replicas: -1}
			c.filesErr = status.Error(codes.Aborted, "the node does not answer")
			if r, err := Run(t.Context(), o, c); err != nil || r.OK || len(r.NotChecked) != 1 {
				t.Errorf("with %+v, and the node down: got %+v and the error %v, want its files unchecked", o, r, err)
			}
		})
	}
}

func TestTheWaitForARepairIsBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := newFakeCluster(1)
		c.status.Verification.Damaged = []*v1.DamagedReplica{{Group: 1, NodeId: 1}}
		if r, err := Run(t.Context(), Options{RepairTimeout: time.Minute}, c); err != nil || r.IsIntact || r.TookMs < 60_000 || r.TookMs > 65_000 {
			t.Errorf("a replica that stays marked: got %+v and the error %v, want unrepaired damage after a minute", r, err)
		}
		c.status.Verification.Losses = []*v1.Loss{{Group: 1}}
		if r, err := Run(t.Context(), Options{RepairTimeout: time.Minute}, c); err != nil || len(r.Lost) != 1 || r.TookMs > 10_000 {
			t.Errorf("a replica beyond repair: got %+v and the error %v, want one loss within seconds", r, err)
		}
	})
}

func TestAComparisonIsNotRepeatedForADeadNode(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := newFakeCluster(1)
		c.status.Nodes[0].Replicas = -1 // The count is unknown, because the node does not respond.
		c.compare = func(uint64, int) (v1.ReplicaVerdict_Kind, error) { return v1.ReplicaVerdict_NOT_CHECKED, nil }
		if r, err := Run(t.Context(), Options{}, c); err != nil || len(r.NotChecked) != 1 || c.attempts[1] != 1 {
			t.Errorf("got %+v and the error %v after the attempts %v, want one unchecked replica and one attempt", r, err, c.attempts)
		}
	})
}

func TestAServerThatIsCutOffIsAvoided(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		partitioned, foreign, good := newFakeCluster(1), newFakeCluster(1), newFakeCluster(1)
		partitioned.status.Verification.Partial = true
		foreign.status.ClusterId = "another"
		if _, err := Run(t.Context(), Options{}, partitioned, foreign, good); err != nil || partitioned.maxRunning+foreign.maxRunning > 0 || good.maxRunning == 0 {
			t.Errorf("Run returned %v, and the servers ran %d, %d and %d checks at a time; want only the last server used", err, partitioned.maxRunning, foreign.maxRunning, good.maxRunning)
		}
	})
}

func TestGroupsComeAndGo(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := newFakeCluster(20)
		c.compare = func(group uint64, _ int) (v1.ReplicaVerdict_Kind, error) {
			if group == 20 {
				c.status.Groups[19].Id = 21
				return 0, status.Error(codes.NotFound, "there is no group 20")
			}
			return v1.ReplicaVerdict_EQUAL, nil
		}
		if r, err := Run(t.Context(), Options{Parallel: 3}, c); err != nil || !r.OK || r.Groups != 20 || c.attempts[21] != 1 || c.maxRunning != 3 {
			t.Errorf("got %+v and the error %v after the attempts %v with %d at a time, want 20 intact groups, 3 at a time", r, err, c.attempts, c.maxRunning)
		}
	})
}

func TestWhatEndsARunEarly(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c, began := newFakeCluster(100), time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		if _, err := Run(ctx, Options{}, c); !errors.Is(err, context.DeadlineExceeded) || c.running != 0 {
			t.Errorf("cancelled: %v, and %d checks still run", err, c.running)
		}
		c.compare = func(uint64, int) (v1.ReplicaVerdict_Kind, error) {
			return 0, status.Error(codes.PermissionDenied, "NOPERM")
		}
		if _, err := Run(t.Context(), Options{}, c); !isRefusal(err) {
			t.Errorf("without rights, Run returned %v, want a refusal", err)
		}
		c.status.Level = protocol.Lowest
		if _, err := Run(t.Context(), Options{}, c); err == nil || isRefusal(err) || time.Since(began) > 5*time.Second {
			t.Errorf("before the cluster serves, Run returned %v after %v in all, want an error within 5s", err, time.Since(began))
		}
	})
}
