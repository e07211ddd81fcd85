package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// closableCluster has the groups 2, 3 and 4. The test chooses their responses to the step CHECK, and all other steps
// succeed.
type closableCluster struct {
	// checks holds each group's response. A nil response makes the call fail.
	checks map[uint64]*flotillav1.LoadResponse
	steps  []string
}

func (c *closableCluster) Map(context.Context) (*shardmap.Map, error) {
	m := &shardmap.Map{Nodes: []shardmap.Node{{ID: 1}}}
	for id := range c.checks {
		m.Groups = append(m.Groups, shardmap.Group{ID: raft.GroupID(id), Members: []shardmap.Member{{Node: 1}}})
	}
	slices.SortFunc(m.Groups, func(a, b shardmap.Group) int { return int(a.ID) - int(b.ID) })
	return m, nil
}

func (c *closableCluster) Conn(string) (grpc.ClientConnInterface, error) { return c, nil }

func (c *closableCluster) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.New("there are no streams")
}

func (c *closableCluster) Invoke(_ context.Context, _ string, in, out any, _ ...grpc.CallOption) error {
	q := in.(*flotillav1.CloseRequest)
	if q.GetStep() != flotillav1.CloseRequest_CHECK {
		c.steps = append(c.steps, fmt.Sprint(q.GetStep(), " ", q.GetGroup()))
		return nil
	}
	if c.checks[q.GetGroup()] == nil {
		return status.Error(codes.PermissionDenied, "go away")
	}
	proto.Merge(out.(proto.Message), c.checks[q.GetGroup()])
	return nil
}

// TestOnlyAnEmptyClusterIsClosed checks that no group is closed if any group refuses.
func TestOnlyAnEmptyClusterIsClosed(t *testing.T) {
	empty, full := new(flotillav1.LoadResponse), &flotillav1.LoadResponse{Code: flotillav1.Code_INVALID, Message: "shard 1 has keys"}
	for _, c := range []struct {
		lastGroupResponse *flotillav1.LoadResponse
		wantErr, steps    string
	}{
		{empty, "", "CLOSE 2, CLOSE 3, CLOSE 4"},
		{full, "shard 1 has keys", "OPEN_EMPTY 2, OPEN_EMPTY 3, OPEN_EMPTY 4"},
		{nil, "go away", ""},
	} {
		cluster := &closableCluster{checks: map[uint64]*flotillav1.LoadResponse{2: empty, 3: empty, 4: c.lastGroupResponse}}
		_, err := CloseForRestore(t.Context(), "monday", cluster)
		isOtherError := err != nil && !strings.Contains(err.Error(), c.wantErr)
		if (err == nil) != (c.wantErr == "") || isOtherError || strings.Contains(fmt.Sprint(err), "stays closed") {
			t.Errorf("closing returned %v, want an error with %q (none if empty) that does not say that the cluster stays closed", err, c.wantErr)
		}
		if got := strings.Join(cluster.steps, ", "); got != c.steps {
			t.Errorf("closing returned %v and sent the steps %s, want %s", err, got, c.steps)
		}
	}
}

// TestAnotherAttemptOpensTheOtherGroups resumes a restore that was interrupted after it had opened the first of three
// groups.
func TestAnotherAttemptOpensTheOtherGroups(t *testing.T) {
	interruptedCluster := func() *closableCluster {
		return &closableCluster{checks: map[uint64]*flotillav1.LoadResponse{
			2: {Code: flotillav1.Code_INVALID, Message: "backup monday is already restored"},
			3: {Restored: true},
			4: {Restored: true},
		}}
	}
	const openingSteps = "OPEN_SOON 2, OPEN_SOON 3, OPEN_SOON 4, OPEN_RESTORED 2, OPEN_RESTORED 3, OPEN_RESTORED 4"
	cluster := interruptedCluster()
	if restored, err := CloseForRestore(t.Context(), "monday", cluster); !restored || err != nil || strings.Join(cluster.steps, ", ") != openingSteps {
		t.Errorf("closing returned %v and the error %v, and sent the steps %v; want true, no error and the opening steps", restored, err, cluster.steps)
	}
	cluster = interruptedCluster()
	if err := Abandon(t.Context(), "monday", cluster); err == nil || !strings.Contains(err.Error(), "nothing was deleted") || strings.Join(cluster.steps, ", ") != openingSteps {
		t.Errorf("Abandon returned %v and sent the steps %v, want a refusal and the opening steps", err, cluster.steps)
	}
}

// TestFollowersThatOvertakeEachOtherGetOtherTokens checks that two competing followers get different tokens, even if
// one of them is first at one group, and the other is first at the next.
func TestFollowersThatOvertakeEachOtherGetOtherTokens(t *testing.T) {
	var a, b fencingTokens
	a.adoptGrant(tokensPerGrant)
	b.adoptGrant(2 * tokensPerGrant)
	b.adoptGrant(tokensPerGrant)
	a.adoptGrant(2 * tokensPerGrant)
	if a, b := a.next(), b.next(); a < 2*tokensPerGrant || b < a+tokensApart {
		t.Errorf("the tokens are %d and %d, want both above the second grant, and at least tokensApart apart", a, b)
	}
}
