package goal

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

// standstillMax is how long all copies may make no progress before that counts as an obstacle.
const standstillMax = 10 * time.Minute

// rereadBytesPerSecond is a low estimate of how fast a node compares data, or sends it again after a copy was given up.
const rereadBytesPerSecond = 10 << 20

// isStandstill reports whether the copies have made no progress for too long. Comparing a group before its copy shows no
// progress, and neither does repeating a copy. Both take longer with more data.
func isStandstill(p *flotillav1.CopyProgress) bool {
	rereadSeconds := int64((p.GetDoneBytes() + p.GetLeftBytes()) / rereadBytesPerSecond)
	return p.GetIdleMs() >= max(standstillMax.Milliseconds(), 1000*rereadSeconds)
}

// blocker is something that delays the goal that --wait waits for, such as a pause or stalled copies (shard moves and new
// replicas). If it ends by itself, the wait only mentions it. Otherwise it is an obstacle, and the wait fails after
// Patience.
type blocker struct {
	// text is empty if nothing does.
	text         string
	endsByItself bool
	// leaderless lists the groups without a leader, if they are what the text is about.
	leaderless []uint64
}

// paused returns the pause or the cancellation that holds the work for the goal.
func (g Goal) paused(f Facts, p Progress) blocker {
	timed := func(what string, period *flotillav1.HoldPeriod) blocker {
		until := time.UnixMilli(period.UntilMs).UTC().Format(time.RFC3339)
		return blocker{text: fmt.Sprintf("moves are %s until %s; flotilla move resume ends that earlier", what, until), endsByItself: true}
	}
	switch pause, cancellation := f.Status.GetHolds().GetPause(), f.Status.GetHolds().GetCancellation(); {
	case g.copiesLeft(p) <= repairCopies:
	case pause != nil && pause.UntilMs == 0:
		return blocker{text: "moves are paused until somebody runs flotilla move resume"}
	case pause != nil:
		return timed("paused", pause)
	case cancellation != nil && g.copiesLeft(p) == balancingCopies:
		return timed("cancelled", cancellation)
	}
	return blocker{}
}

// blocker returns the first of these that applies: a pause, an obstacle that the goal has found, a group without a leader,
// deadEnd (why the planner cannot reach the goal), or stalled copies. While a missing node may still return, it is assumed
// to end the blocker, unless that is a pause or needs an operator.
func (g Goal) blocker(f Facts, p Progress, deadEnd string) blocker {
	if pause := g.paused(f, p); pause.text != "" {
		return pause
	}
	var leaderless []uint64
	if p.obstacle == "" && f.Status != nil {
		leaderless = f.withoutLeader(p.groups)
	}
	text := cmp.Or(p.obstacle, leaderlessText(leaderless), deadEnd, g.standstill(f, p))
	isOnProbation := func(n *flotillav1.Node) bool { return n.OnProbation && n.State == "up" }
	switch held := ObstacleTexts(f.Queue, flotillav1.BalanceObstacle_KIND_HELD); {
	case text == "" && len(held) > 0:
		// These are the cancellations of single moves, which last for an hour.
		return blocker{text: strings.Join(held, "; "), endsByItself: true}
	case text == "":
		return blocker{}
	case f.Awaited != "" && !p.needsOperator:
		return blocker{text: text + "; " + f.Awaited, endsByItself: true, leaderless: leaderless}
	case text == deadEnd && g.copies == balancingCopies && slices.ContainsFunc(f.Map.GetNodes(), isOnProbation):
		return blocker{text: text + "; balancing avoids a node until its probation ends", endsByItself: true}
	}
	return blocker{text: text, leaderless: leaderless}
}

// ObstacleTexts returns the texts of the obstacles of one kind.
func ObstacleTexts(q *flotillav1.ListCopiesResponse, kind flotillav1.BalanceObstacle_Kind) (texts []string) {
	for _, o := range q.GetObstacles() {
		if o.Kind == kind {
			texts = append(texts, o.Text)
		}
	}
	return texts
}

func leaderlessText(groups []uint64) string {
	if len(groups) == 0 {
		return ""
	}
	return "there is no leader in " + listText("group", groups)
}

// standstill describes copies that the planner expects to end, but that do not.
func (g Goal) standstill(f Facts, p Progress) string {
	if g.copiesLeft(p) == noCopies || f.Status == nil {
		return ""
	}
	for _, c := range report.Judge(f.Status, time.UnixMilli(f.Status.GetHealth().GetNowMs())).ConcernsOfKind(concern.MoveHeld) {
		if slices.ContainsFunc(f.Moves, func(m *flotillav1.Move) bool { return m.Id == c.Move && slices.Contains(p.shards, m.Shard) }) {
			return c.Text
		}
	}
	if isStandstill(f.Status.GetProgress()) {
		return fmt.Sprintf("no copy has made progress for at least %v; see flotilla move list", standstillMax)
	}
	return ""
}
