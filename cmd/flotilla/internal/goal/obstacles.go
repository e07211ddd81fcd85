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

// hindrance is something that keeps a goal from being reached.
type hindrance struct {
	// text is empty if nothing does.
	text string
	// endsByItself is false for an obstacle.
	endsByItself bool
	// leaderless lists the groups without a leader, if they are what the text is about.
	leaderless []uint64
}

// paused returns the pause or the cancellation that holds the work for the goal.
func (g Goal) paused(f Facts, p Progress) hindrance {
	timed := func(what string, period *flotillav1.HoldPeriod) hindrance {
		until := time.UnixMilli(period.UntilMs).UTC().Format(time.RFC3339)
		return hindrance{text: fmt.Sprintf("moves are %s until %s; flotilla move resume ends that earlier", what, until), endsByItself: true}
	}
	switch pause, cancellation := f.Status.GetHolds().GetPause(), f.Status.GetHolds().GetCancellation(); {
	case g.workFor(p) <= repairs:
	case pause != nil && pause.UntilMs == 0:
		return hindrance{text: "moves are paused until somebody runs flotilla move resume"}
	case pause != nil:
		return timed("paused", pause)
	case cancellation != nil && g.workFor(p) == balancing:
		return timed("cancelled", cancellation)
	}
	return hindrance{}
}

// hindrance returns what keeps the goal from being reached. The argument deadEnd is the result of the method deadEnd.
func (g Goal) hindrance(f Facts, p Progress, deadEnd string) hindrance {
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
		return hindrance{text: strings.Join(held, "; "), endsByItself: true}
	case text == "":
		return hindrance{}
	case f.Awaited != "" && !p.needsOperator:
		return hindrance{text: text + "; " + f.Awaited, endsByItself: true, leaderless: leaderless}
	case text == deadEnd && g.work == balancing && slices.ContainsFunc(f.Map.GetNodes(), isOnProbation):
		return hindrance{text: text + "; balancing avoids a node until its probation ends", endsByItself: true}
	}
	return hindrance{text: text, leaderless: leaderless}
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

// blockedQueue says what blocks the planner, or returns "" if it has work that goes on or begins by itself.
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

func leaderlessText(groups []uint64) string {
	if len(groups) == 0 {
		return ""
	}
	return "there is no leader in " + listText("group", groups)
}

// standstill describes copies that the planner expects to end, but that do not.
func (g Goal) standstill(f Facts, p Progress) string {
	if g.workFor(p) == noCopies || f.Status == nil {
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
