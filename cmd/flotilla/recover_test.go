package main

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// brokenCluster imitates a cluster in which some groups have lost their majority. It refuses to recover a group that
// has a leader or no replica.
type brokenCluster struct {
	flotillav1.UnimplementedClusterServer
	leaderless []uint64
	// emptyGroup is the group that has no replica left.
	emptyGroup uint64
	recovered  []uint64
}

func (b *brokenCluster) GetStatus(context.Context, *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error) {
	s := new(flotillav1.ClusterStatus)
	for id := uint64(1); id <= 5; id++ {
		g := &flotillav1.GroupStatus{Id: id, LeaderNode: 1}
		if slices.Contains(b.leaderless, id) {
			g.LeaderNode = 0
		}
		s.Groups = append(s.Groups, g)
	}
	return s, nil
}

func (b *brokenCluster) ChangeCluster(_ context.Context, r *flotillav1.ChangeClusterRequest) (*flotillav1.ChangeClusterResponse, error) {
	group := r.GetRecoverGroup().GetGroup()
	if !slices.Contains(b.leaderless, group) {
		return nil, status.Error(codes.FailedPrecondition, "the group needs no recovery")
	}
	if group == b.emptyGroup {
		return nil, status.Error(codes.FailedPrecondition, "no running node has a replica")
	}
	if !r.DryRun {
		b.recovered = append(b.recovered, group)
	}
	return &flotillav1.ChangeClusterResponse{Recovery: &flotillav1.Recovery{Group: group, Node: 7}}, nil
}

// TestRecoverSeveralGroups checks that nothing changes without --accept-loss, or if a named group cannot be
// recovered. With --all, the other groups are still recovered.
func TestRecoverSeveralGroups(t *testing.T) {
	// Each case has the groups without a leader, the group without replicas (0 for none) and the arguments. The
	// expected exit code, recovered groups and output follow.
	for _, test := range []struct {
		leaderless []uint64
		emptyGroup uint64
		args       string
		code       int
		recovered  []uint64
		wantOutput string
	}{
		{[]uint64{3}, 0, "3", exitFailed, nil, "add --accept-loss to continue group 3 from the replica on node 7"},
		{[]uint64{3, 4}, 0, "3 4", exitFailed, nil, "add --accept-loss to continue groups 3 4 from"},
		{[]uint64{3, 4}, 0, "--all", exitFailed, nil, "add --accept-loss to continue groups 3 4 from"},
		{[]uint64{3, 4}, 0, "3 4 3 --accept-loss", exitOK, []uint64{3, 4}, "remaining replicas of group 4"},
		{[]uint64{3, 4}, 0, "--all --accept-loss", exitOK, []uint64{3, 4}, "group 4 is being recovered"},
		{[]uint64{3, 4}, 0, "3 5 --accept-loss", exitFailed, nil, "the group needs no recovery"},
		{[]uint64{3, 4, 5}, 4, "--all --accept-loss", exitFailed, []uint64{3, 5}, "group 4 is left as it is: no running node has a replica"},
		{[]uint64{4}, 4, "--all --accept-loss", exitFailed, nil, "no running node has a replica"},
		{nil, 0, "--all --accept-loss", exitFailed, nil, "all groups have a leader"},
		{[]uint64{3}, 0, "--all 3", exitUsage, nil, "either GROUP or --all"},
		{[]uint64{3}, 0, "--accept-loss", exitUsage, nil, "missing GROUP"},
		{[]uint64{3}, 0, "three", exitUsage, nil, "GROUP"},
	} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		b := &brokenCluster{leaderless: test.leaderless, emptyGroup: test.emptyGroup}
		server := grpc.NewServer()
		flotillav1.RegisterClusterServer(server, b)
		go server.Serve(listener)
		code, out, stderr := runCommand(t, append([]string{"group", "recover", "--server", listener.Addr().String()}, strings.Fields(test.args)...)...)
		server.Stop()
		if code != test.code || !slices.Equal(b.recovered, test.recovered) || !strings.Contains(out+stderr, test.wantOutput) {
			t.Errorf("%s with the leaderless groups %d: exit %d, recovered %d, want %d, %d and %q:\n%s%s", test.args, test.leaderless, code, b.recovered, test.code, test.recovered, test.wantOutput, out, stderr)
		}
	}
}
