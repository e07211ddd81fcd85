package usage

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/tally"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// cluster has the groups 2 to 5, each led by the node with its number. Each shard has one key of 10 bytes.
type cluster struct {
	// mapAt returns the group of each shard in the map, at the given call of GetStatus.
	mapAt func(round int) []raft.GroupID
	// serves reports whether a group serves a shard. Nil means always.
	serves     func(group uint64, shard uint32) bool
	leaderless uint64
	// fail, if set, runs before a node samples.
	fail func(ctx context.Context, node uint64) error

	mu       sync.Mutex
	rounds   int
	keyRules []byte
}

func (c *cluster) GetStatus(context.Context, *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rounds++
	s := new(flotillav1.ClusterStatus)
	for id := uint64(2); id <= 5; id++ {
		if id != c.leaderless {
			s.Groups = append(s.Groups, &flotillav1.GroupStatus{Id: id, LeaderNode: id})
		}
	}
	return s, nil
}

func (c *cluster) Conns(raft.NodeID) []grpc.ClientConnInterface {
	return []grpc.ClientConnInterface{conn{cluster: c}}
}

type conn struct {
	grpc.ClientConnInterface
	cluster *cluster
}

func (c conn) Invoke(ctx context.Context, _ string, request, response any, _ ...grpc.CallOption) error {
	r := request.(*flotillav1.SampleUsageRequest)
	if c.cluster.fail != nil {
		if err := c.cluster.fail(ctx, r.NodeId); err != nil {
			return err
		}
	}
	proto.Merge(response.(proto.Message), c.cluster.sample(ctx, r))
	return nil
}

func (c *cluster) sample(_ context.Context, r *flotillav1.SampleUsageRequest) *flotillav1.UsageSample {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.keyRules = r.KeyRules
	t := tally.New(0)
	answer := &flotillav1.UsageShards{Group: r.Groups[0].Group}
	for _, shard := range r.Groups[0].Shards {
		if c.serves == nil || c.serves(answer.Group, shard) {
			t.Tree.Add(0, nil, tally.Amount{Keys: 1, Bytes: 10})
			answer.Shards, answer.Bytes = append(answer.Shards, shard), append(answer.Bytes, 10)
		}
	}
	sample := t.Encode()
	sample.Groups = []*flotillav1.UsageShards{answer}
	return sample
}

// server returns the server of node 2.
func (c *cluster) server() *Server {
	return NewServer(Options{Cluster: c, Self: func() raft.NodeID { return 2 }, Sample: c.sample, Map: func() *shardmap.Map {
		c.mu.Lock()
		defer c.mu.Unlock()
		m := new(shardmap.Map)
		for id := range raft.NodeID(6) {
			m.Nodes = append(m.Nodes, shardmap.Node{ID: id, Name: fmt.Sprint("n", uint64(id))})
		}
		for _, group := range c.mapAt(c.rounds) {
			m.Shards = append(m.Shards, shardmap.Assignment{Group: group})
		}
		return m
	}})
}

func (c *cluster) measure(t *testing.T, user *access.User) *flotillav1.UsageReport {
	t.Helper()
	r, err := c.server().Measure(t.Context(), user, &flotillav1.GetUsageRequest{Shards: true})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func fixed(groups ...raft.GroupID) func(int) []raft.GroupID {
	return func(int) []raft.GroupID { return groups }
}

// TestAMovingShardCountsOnce moves shard 0 after its source has counted it, and shard 1 before.
func TestAMovingShardCountsOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := &cluster{serves: func(group uint64, shard uint32) bool { return shard != 1 || group == 3 }}
		c.mapAt = func(round int) []raft.GroupID {
			if round < 3 {
				return []raft.GroupID{2, 2, 3}
			}
			return []raft.GroupID{3, 3, 3}
		}
		if r := c.measure(t, nil); r.Total.Keys != 3 || len(r.Gaps) > 0 || !r.Exact || c.rounds != 3 {
			t.Errorf("got %v after %d rounds, want 3 keys after 3", r, c.rounds)
		}
	})
}

func TestMissingShardsAreNamed(t *testing.T) {
	for failure, want := range map[codes.Code]string{
		codes.Unavailable:      "cannot be reached",
		codes.DeadlineExceeded: "did not answer in time",
	} {
		bubble.Test(t, func(t *testing.T) {
			c := &cluster{mapAt: fixed(2, 3, 3, 4, 5, 0, 2), leaderless: 4, serves: func(_ uint64, shard uint32) bool { return shard != 6 }}
			c.fail = func(ctx context.Context, node uint64) error {
				if node != 3 {
					return nil
				}
				if failure == codes.DeadlineExceeded {
					<-ctx.Done()
				}
				return status.Error(failure, "")
			}
			start := time.Now()
			r := c.measure(t, nil)
			var got []string
			for _, gap := range ToReport(r).Missing {
				got = append(got, strings.TrimPrefix(gap.String(), "the figures lack "))
			}
			wantGaps := []string{"2 shards of group 3: node 3 (n3) " + want, "1 shard of group 4: " + reasonNoLeader, "1 shard: " + reasonNoGroup,
				"1 shard of group 2: " + reasonMoving}
			if !slices.Equal(got, wantGaps) || ToReport(r).Complete || time.Since(start) > timeMax {
				t.Errorf("after %v: got the gaps %q, want %q", time.Since(start), got, wantGaps)
			}
			if r.Total.Keys != 2 || !slices.Equal(r.ShardBytes, []int64{10, -1, -1, -1, 10, -1, -1}) {
				t.Errorf("got %v and the shards %v, want the keys of shards 0 and 4", r.Total, r.ShardBytes)
			}
		})
	}
}

func TestLeadersGetTheRulesWithoutPasswords(t *testing.T) {
	c := &cluster{mapAt: fixed(3)}
	password := access.Hash([]byte("secret")).String()
	r := c.measure(t, access.Parse("web", "on\n#"+password+"\ndb=1\n~a:*\n(db=2 %R~b:*)"))
	u := access.Parse("", string(c.keyRules))
	if !r.Restricted || len(u.Passwords) > 0 || !u.ReadsPrefix(1, []byte("a:")) || !u.ReadsPrefix(2, []byte("b:")) || u.ReadsPrefix(2, []byte("a:")) {
		t.Errorf("the leader got the rules %q, and the report says restricted %v", c.keyRules, r.Restricted)
	}
	if r := c.measure(t, access.Parse("ops", "on\n%R~*")); r.Restricted || c.keyRules != nil {
		t.Errorf("a user who reads all keys is restricted by %q", c.keyRules)
	}
}

func TestANodeTakesOneSampleAtATime(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := new(cluster).server()
		s.options.Sample = func(ctx context.Context, _ *flotillav1.SampleUsageRequest) *flotillav1.UsageSample {
			<-ctx.Done()
			return nil
		}
		r := &flotillav1.SampleUsageRequest{NodeId: 2}
		go s.SampleUsage(t.Context(), r)
		synctest.Wait()
		if _, err := s.SampleUsage(t.Context(), r); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("the second call ended with %v, want it refused", err)
		}
	})
}

func TestBadQueriesAreRefused(t *testing.T) {
	for _, q := range []*flotillav1.GetUsageRequest{{Database: new(uint32(16))}, {Limit: tally.LimitMax + 1}, {Prefix: make([]byte, tally.NameBytesMax+1)}} {
		if _, err := new(cluster).server().GetUsage(t.Context(), q); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%.40v: got %v", q, err)
		}
	}
}

func TestNamesAreShownSafely(t *testing.T) {
	for name, want := range map[string]string{
		"user:é":                       "user:é",
		"\x1b[2J\xff\u202e":            `"\x1b[2J\xff\u202e"`,
		"x" + strings.Repeat("é", 100): `"x` + strings.Repeat("é", 49) + `"...`,
	} {
		if got := ShownName(name); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
