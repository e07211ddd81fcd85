package usage

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/tally"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// Shards are asked for up to roundsMax times. The pause lets a move or an election end. A round begins only if
	// roundTimeMin is left.
	roundsMax    = 4
	roundPause   = 300 * time.Millisecond
	roundTimeMin = 1500 * time.Millisecond
	// All nodes together send up to prefixesMax prefixes in a round. Each may send prefixesPerNodeMin.
	prefixesMax        = 64 << 10
	prefixesPerNodeMin = 256
	prefixesPerNodeMax = 4096
)

// Why a shard is missing, apart from the problems of nodes.
const (
	reasonNoGroup  = "no group serves them yet"
	reasonNoLeader = "the group has no leader"
	reasonMoving   = "they are moving, or lost"
)

// collection gathers one report of "flotilla usage". It asks the leader of each group to sample the keys of its shards, and
// merges the results. It asks again for shards that were not counted, for example because they have moved.
type collection struct {
	server *Server
	query  *flotillav1.GetUsageRequest
	// keyRules is nil if all keys count.
	keyRules []byte

	tally *tally.Tally
	// shards is indexed by shard.
	shards []shardResult
}

// shardResult is what has become of a shard.
type shardResult struct {
	isCounted bool
	bytes     uint64
	// group is the group that was asked last, and reason says why it has not counted the shard.
	group  raft.GroupID
	reason string
}

// run asks for samples until all shards are counted, or it gives up. ctx must have a deadline.
func (c *collection) run(ctx context.Context) error {
	deadline, _ := ctx.Deadline()
	for round := 1; ; round++ {
		s, err := c.server.options.Cluster.GetStatus(ctx, new(flotillav1.GetStatusRequest))
		switch {
		case err != nil && round == 1:
			return err
		case err != nil:
			return nil // The shards keep the reasons of the last round.
		}
		m := c.server.options.Map()
		c.ask(ctx, m, c.assign(m, s.Groups))
		isComplete := !slices.ContainsFunc(c.shards, func(s shardResult) bool { return !s.isCounted })
		if isComplete || round == roundsMax || time.Until(deadline) < roundPause+roundTimeMin || tick.Sleep(ctx, roundPause) != nil {
			return nil
		}
	}
}

// assign returns a request for each node that leads a group with shards that are not counted yet.
func (c *collection) assign(m *shardmap.Map, groups []*flotillav1.GroupStatus) map[raft.NodeID]*flotillav1.SampleUsageRequest {
	if c.shards == nil {
		c.shards = make([]shardResult, len(m.Shards))
	}
	leaders := make(map[raft.GroupID]raft.NodeID)
	for _, g := range groups {
		leaders[raft.GroupID(g.Id)] = raft.NodeID(g.LeaderNode)
	}
	requests := make(map[raft.NodeID]*flotillav1.SampleUsageRequest)
	asked := make(map[raft.GroupID]*flotillav1.UsageShards)
	for shard, a := range m.Shards {
		node := leaders[a.Group]
		switch {
		case c.shards[shard].isCounted:
			continue
		case a.Group == 0:
			c.shards[shard] = shardResult{reason: reasonNoGroup}
			continue
		case node == 0:
			c.shards[shard] = shardResult{group: a.Group, reason: reasonNoLeader}
			continue
		}
		c.shards[shard] = shardResult{group: a.Group, reason: reasonMoving} // This stays if the group answers without it.
		if requests[node] == nil {
			requests[node] = &flotillav1.SampleUsageRequest{Query: c.query, NodeId: uint64(node), KeyRules: c.keyRules}
		}
		if asked[a.Group] == nil {
			asked[a.Group] = &flotillav1.UsageShards{Group: uint64(a.Group)}
			requests[node].Groups = append(requests[node].Groups, asked[a.Group])
		}
		asked[a.Group].Shards = append(asked[a.Group].Shards, uint32(shard))
	}
	for _, r := range requests {
		r.PrefixesMax = uint32(min(max(prefixesMax/len(requests), prefixesPerNodeMin), prefixesPerNodeMax))
	}
	return requests
}

// ask sends all requests at once, and takes each response when it arrives.
func (c *collection) ask(ctx context.Context, m *shardmap.Map, requests map[raft.NodeID]*flotillav1.SampleUsageRequest) {
	type response struct {
		node   raft.NodeID
		sample *flotillav1.UsageSample
		err    error
	}
	responses := make(chan response)
	for node, r := range requests {
		go func() { // It ends before this function does.
			sample, err := c.server.askNode(ctx, node, r)
			responses <- response{node, sample, err}
		}()
	}
	for range requests {
		r := <-responses
		node, _ := m.Node(r.node)
		c.take(fmt.Sprintf("node %d (%s)", r.node, node.Name), requests[r.node], r.sample, r.err)
	}
}

func (s *Server) askNode(ctx context.Context, node raft.NodeID, r *flotillav1.SampleUsageRequest) (sample *flotillav1.UsageSample, err error) {
	if node == s.options.Self() {
		return s.SampleUsage(ctx, r)
	}
	err = status.Error(codes.Unavailable, "the node has no address")
	for _, conn := range s.options.Cluster.Conns(node) {
		if sample, err = flotillav1.NewUsageClient(conn).SampleUsage(ctx, r); status.Code(err) != codes.Unavailable {
			break
		}
	}
	return sample, err
}

// take notes the response of a node to a request.
func (c *collection) take(node string, r *flotillav1.SampleUsageRequest, sample *flotillav1.UsageSample, err error) {
	answers := make(map[uint64]*flotillav1.UsageShards)
	if err == nil {
		c.tally.Merge(tally.Decode(sample))
		for _, answer := range sample.Groups {
			answers[answer.Group] = answer
		}
	}
	for _, asked := range r.Groups {
		answer := answers[asked.Group]
		for i, shard := range answer.GetShards() {
			if int(shard) < len(c.shards) && i < len(answer.Bytes) {
				c.shards[shard] = shardResult{isCounted: true, bytes: answer.Bytes[i]}
			}
		}
		var reason string
		switch {
		case err != nil:
			reason = node + " " + failureText(err)
		case answer.GetProblem() != "":
			reason = node + ": " + answer.Problem
		}
		for _, shard := range asked.Shards {
			c.shards[shard].reason = cmp.Or(reason, c.shards[shard].reason)
		}
	}
}

func failureText(err error) string {
	switch status.Code(err) {
	case codes.ResourceExhausted:
		return "is busy"
	case codes.DeadlineExceeded, codes.Canceled:
		return "did not answer in time"
	case codes.Unavailable:
		return "cannot be reached"
	}
	return "failed: " + status.Convert(err).Message()
}

func (c *collection) report() *flotillav1.UsageReport {
	r := c.tally.Report(c.query.Prefix)
	r.Restricted = c.keyRules != nil
	gaps := make(map[string]*flotillav1.UsageGap)
	for shard, result := range c.shards {
		size := int64(result.bytes)
		if !result.isCounted {
			size = -1
			gap := gaps[result.reason]
			if gap == nil {
				gap = &flotillav1.UsageGap{Reason: result.reason}
				gaps[result.reason] = gap
				r.Gaps = append(r.Gaps, gap)
			}
			gap.Shards = append(gap.Shards, uint32(shard))
			if i, isListed := slices.BinarySearch(gap.Groups, uint64(result.group)); !isListed && result.group != 0 {
				gap.Groups = slices.Insert(gap.Groups, i, uint64(result.group))
			}
		}
		if c.query.Shards {
			r.ShardBytes = append(r.ShardBytes, size)
		}
	}
	return r
}
