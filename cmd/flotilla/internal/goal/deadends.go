package goal

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

const (
	// A dry run can take seconds of the leader's time. So a wait asks for one only after a time without progress:
	// dryRunIdle if nothing is being copied, and otherwise dryRunBusy.
	dryRunIdle = 5 * time.Second
	dryRunBusy = time.Minute
	// dryRunBackoffMax limits the time between dry runs that fail.
	dryRunBackoffMax = 30 * time.Minute
)

// deadEndFinder keeps --wait from waiting forever. It asks the planner, which places shards and replicas, to simulate its
// remaining work (a dry run). If the final state does not meet the command's goal, that is a dead end.
type deadEndFinder struct {
	// deadEnd is the last result. checkedAt is the time of that check, or of the last progress.
	deadEnd   string
	checkedAt time.Time
	// dryRunTook is how long the last dry run took, if it succeeded.
	dryRunTook time.Duration
	// After a dry run has failed, there is none until retryAt. The field backoff has the length of that wait.
	backoff time.Duration
	retryAt time.Time
}

// reset forgets the last result, and puts off the next check.
func (s *deadEndFinder) reset(now time.Time) { s.deadEnd, s.checkedAt = "", now }

func (s *deadEndFinder) isDue(f Facts, now time.Time) bool {
	copying := f.Status.GetProgress()
	isBusy := copying != nil && !copying.Paused && copying.IdleMs < dryRunIdle.Milliseconds()
	if isBusy && s.deadEnd == "" {
		return now.Sub(s.checkedAt) >= dryRunBusy
	}
	return now.Sub(s.checkedAt) >= max(dryRunIdle, 2*s.dryRunTook)
}

// noteDryRun records how a dry run has ended. In a very large cluster each one times out, so the waits between them grow.
func (s *deadEndFinder) noteDryRun(began, now time.Time, err error) {
	s.dryRunTook = 0
	if err == nil {
		s.dryRunTook, s.backoff = now.Sub(began), 0
		return
	}
	s.backoff = min(max(2*s.backoff, 2*dryRunIdle), dryRunBackoffMax)
	s.retryAt = now.Add(s.backoff)
}

// check renews the field deadEnd. Without a dry run it relies on the queue, which is cheap, but shows a dead end only
// when all other work has ended. A call that fails proves nothing.
func (s *deadEndFinder) check(ctx context.Context, cluster *admin.Client, goal Goal, f Facts) {
	var forecast *flotillav1.Foresight
	if began := time.Now(); !began.Before(s.retryAt) {
		response, err := admin.Call(ctx, cluster, flotillav1.ClusterClient.ChangeCluster, &flotillav1.ChangeClusterRequest{DryRun: true})
		s.noteDryRun(began, time.Now(), err)
		forecast = response.GetForesight()
	}
	s.reset(time.Now())
	if forecast == nil {
		queue, _ := cluster.Copies(ctx, &flotillav1.ListCopiesRequest{Limit: 1})
		s.deadEnd = blockedQueue(queue)
		return
	}
	// The forecast lists differences from the state at its time. If that is newer than the facts, it cannot be added to them.
	if m, err := cluster.Map(ctx); err == nil && m.Revision == f.Map.Revision {
		s.deadEnd = goal.deadEnd(f, forecast)
	}
}

// deadEnd says why a dry run of the planner does not reach the goal, or returns "" if it does.
func (g Goal) deadEnd(f Facts, forecast *flotillav1.Foresight) string {
	if forecast.GetCutShort() || g.check(f.after(forecast)).Left == 0 {
		return ""
	}
	const reasonsMax = 3
	reasons := slices.Clone(forecast.WaitingFor[:min(len(forecast.WaitingFor), reasonsMax)])
	var down []uint64
	for _, n := range f.Map.GetNodes() {
		if n.State == "down" {
			down = append(down, n.Id)
		}
	}
	if len(down) > 0 {
		reasons = append(reasons, "there is no response from "+listText("node", down))
	}
	if len(reasons) == 0 {
		reasons = append(reasons, "no node can take the data")
	}
	return "the planner finds no way (" + strings.Join(reasons, "; ") + "): start or add nodes, or make room"
}

// blockedQueue says what blocks the queue of shard moves and new replicas. It returns "" if some work is running, or waits
// for something that ends by itself.
func blockedQueue(q *flotillav1.ListCopiesResponse) string {
	passes := func(o *flotillav1.BalanceObstacle) bool {
		return o.Kind != flotillav1.BalanceObstacle_KIND_BLOCKED || slices.Contains([]string{"probation", "zone-wait", "maintenance"}, o.Cause)
	}
	// A balanced cluster can have an obstacle too: busy nodes that hold up a move which nobody waits for.
	if q.GetBalanced() || slices.ContainsFunc(q.GetObstacles(), passes) {
		return ""
	}
	return strings.Join(ObstacleTexts(q, flotillav1.BalanceObstacle_KIND_BLOCKED), "; ")
}

// after returns the facts as they would be at the end of a dry run.
func (f Facts) after(forecast *flotillav1.Foresight) Facts {
	end := Facts{Config: f.Config, Settings: f.Settings, Map: proto.CloneOf(f.Map), Status: new(flotillav1.ClusterStatus)}
	for _, change := range forecast.Shards {
		if change.Shard < uint64(len(end.Map.Shards)) {
			end.Map.Shards[change.Shard].Group = change.To
		}
	}
	// The planner may also assign shards anew, and a dry run ends when all are where it wants them.
	if f.Config != nil {
		end.Config = proto.CloneOf(f.Config)
		for _, change := range forecast.Shards {
			if change.Shard < uint64(len(end.Config.Shards)) {
				end.Config.Shards[change.Shard] = change.To
			}
		}
	}
	for _, change := range forecast.Replicas {
		if g := end.group(change.Group); g != nil {
			g.Members = report.ConvertAll(change.After, func(node uint64) *flotillav1.GroupMember { return &flotillav1.GroupMember{NodeId: node} })
		}
	}
	for _, change := range forecast.Leaders {
		if g := end.group(change.Group); g != nil {
			g.PreferredNode = change.To
		}
	}
	end.Map.Groups = slices.DeleteFunc(end.Map.Groups, func(g *flotillav1.Group) bool { return len(g.Members) == 0 })
	for _, g := range end.Map.Groups {
		for _, m := range g.Members {
			m.Learner = false
		}
		end.Status.Groups = append(end.Status.Groups, &flotillav1.GroupStatus{Id: g.Id, LeaderNode: g.PreferredNode})
	}
	return end
}
