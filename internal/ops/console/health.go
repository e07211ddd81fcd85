package console

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// Levels of health and problems.
const (
	levelOK      = "ok"
	levelWarning = "warning"
	levelProblem = "problem"

	problemsMax = 50
	configGroup = 1
	// stuckAfter is how long a move may wait for something before it is worth a word.
	stuckAfter = time.Minute
)

// healthOf says in words how the cluster is.
func healthOf(s *flotillav1.ClusterStatus, now time.Time) Health {
	survival := report.SurvivalOf(s)
	problems := slices.Concat(cutOff(s), lossProblems(s), groupProblems(s), nodeProblems(s, now),
		shortGroups(survival), weakZones(survival, s), moveProblems(s, now), otherProblems(s))
	closed, isClosed := report.ClosedOf(s, now)
	if warning := closed.Warning(); warning != "" {
		problems = append(problems, Problem{Level: levelWarning, Text: warning})
	}
	slices.SortStableFunc(problems, func(a, b Problem) int { return cmp.Compare(a.Level, b.Level) }) // "problem" before "warning"
	h := Health{Level: levelOK, Problems: problems[:min(len(problems), problemsMax)]}
	if len(problems) > 0 {
		h.Level = problems[0].Level
	}
	if v := s.Verification; v != nil {
		h.Verified = "Last verified: " + report.VerifiedText(v, func(t time.Time) string { return spoken(now.Sub(t)) + " ago" }) + "."
	}
	h.Summary = "There are no groups yet."
	if len(s.Groups) > 1 {
		h.Summary = serving(s) + absent(s, now)
		if isClosed {
			h.Summary = closed.Text() + absent(s, now)
		}
		if survival.Failures >= 0 {
			h.Summary += " The data " + survival.Phrase() + "."
		}
	}
	return h
}

// cutOff warns that this node may be the problem, before an operator recovers groups that are well.
func cutOff(s *flotillav1.ClusterStatus) []Problem {
	if nodesUp(s) >= len(nodeProblems(s, time.Now())) {
		return nil
	}
	return []Problem{{Level: levelProblem, Text: "Most nodes do not answer this one. Look at the page of another node: perhaps only this one is cut off from them"}}
}

// absent ends the summary with the nodes that are down.
func absent(s *flotillav1.ClusterStatus, now time.Time) string {
	down := nodeProblems(s, now)
	switch up := nodesUp(s); {
	case len(down) > 2:
		return fmt.Sprintf(". %d nodes are down.", len(down))
	case len(down) > 0:
		texts := []string{""}
		for _, p := range down {
			texts = append(texts, p.Text)
		}
		return strings.Join(texts, ". ") + "."
	case up == 1:
		return ", and the node is up."
	default:
		return fmt.Sprintf(", and all %d nodes are up.", up)
	}
}

func nodesUp(s *flotillav1.ClusterStatus) (up int) {
	for _, n := range s.Nodes {
		if state := n.Node.GetState(); state != "down" && state != "removed" {
			up++
		}
	}
	return up
}

func unknownHealth(err error) Health {
	text, command := status.Convert(err).Message(), "flotilla status"
	if report.AdvisesInit(text) {
		command = "flotilla init"
	}
	return Health{Level: levelProblem, Summary: "This node cannot tell how the cluster is: " + text,
		Problems: []Problem{{Level: levelProblem, Text: text, Command: command}}}
}

// serving counts the groups that serve. The config group has no shards.
func serving(s *flotillav1.ClusterStatus) string {
	all, silent := 0, []string{}
	for _, g := range s.Groups {
		if g.Id == configGroup {
			continue
		}
		all++
		if g.LeaderNode == 0 {
			silent = append(silent, fmt.Sprint(g.Id))
		}
	}
	switch {
	case len(silent) == 0 && all == 1:
		return "The group serves"
	case len(silent) == 0:
		return fmt.Sprintf("All %d groups serve", all)
	case len(silent) == 1 && all > 1:
		return fmt.Sprintf("Group %s does not serve, %s", silent[0], others(all-1))
	case len(silent) == all:
		return "No group serves"
	case len(silent) > 5:
		return fmt.Sprintf("%d of %d groups do not serve", len(silent), all)
	}
	last := len(silent) - 1
	return fmt.Sprintf("Groups %s and %s do not serve, %s", strings.Join(silent[:last], ", "), silent[last], others(all-len(silent)))
}

func others(n int) string {
	if n == 1 {
		return "the other one does"
	}
	return fmt.Sprintf("the other %d do", n)
}

// groupProblems lists groups without a leader. Elections end by themselves.
func groupProblems(s *flotillav1.ClusterStatus) (problems []Problem) {
	lost := withoutQuorum(s)
	trouble, noConfig := report.ConfigTrouble(s)
	for _, g := range s.Groups {
		p := Problem{Level: levelProblem, Group: g.Id}
		switch {
		case g.LeaderNode != 0:
			continue
		case g.Id == configGroup:
			p.Text = trouble
			if noConfig {
				p.Command = "flotilla config recover --help"
			}
		case lost[g.Id]:
			p.Text = fmt.Sprintf("Group %d has no quorum, so its %d shards are not available. Start its nodes again. If they are lost for good, recover the group", g.Id, g.Shards)
			p.Command = fmt.Sprintf("flotilla group recover %d", g.Id)
		default:
			p.Text = fmt.Sprintf("Group %d is electing a leader", g.Id)
			p.Command = fmt.Sprintf("flotilla explain group %d", g.Id)
		}
		problems = append(problems, p)
	}
	return problems
}

// lossProblems lists damage that the cluster cannot repair.
func lossProblems(s *flotillav1.ClusterStatus) []Problem {
	return report.Each(report.Losses(s), func(l report.Loss) Problem {
		text := l.Text()
		return Problem{Level: levelProblem, Text: strings.ToUpper(text[:1]) + text[1:], Command: strings.Join(l.Commands, " && ")}
	})
}

// nodeProblems lists nodes that are down.
func nodeProblems(s *flotillav1.ClusterStatus, now time.Time) (problems []Problem) {
	for _, n := range s.Nodes {
		if n.Node.GetState() != "down" {
			continue
		}
		text := n.Node.GetName() + " is down"
		if n.DownSinceMs > 0 {
			text = fmt.Sprintf("%s has been down for %s", n.Node.GetName(), spoken(now.Sub(time.UnixMilli(n.DownSinceMs))))
		}
		if left := time.UnixMilli(n.ReplacedAtMs).Sub(now); n.ReplacedAtMs > 0 && left > 0 {
			text += ", its replicas move in " + spoken(left)
		} else if n.ReplacedAtMs > 0 {
			text += ", its replicas are moving"
		}
		problems = append(problems, Problem{Level: levelWarning, Text: text, Command: "flotilla explain node " + nameOrID(n.Node), Node: n.Node.GetId()})
	}
	return problems
}

// nameOrID names a node in a command. Some names would mean something to a shell.
func nameOrID(n *flotillav1.Node) string {
	for _, c := range n.GetName() {
		if !strings.ContainsRune("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-", c) {
			return fmt.Sprint(n.GetId())
		}
	}
	return n.GetName()
}

func weakZones(v report.Survival, s *flotillav1.ClusterStatus) []Problem {
	text := v.ZoneWarning(s)
	if text == "" {
		return nil
	}
	return []Problem{{Level: levelWarning, Text: strings.ToUpper(text[:1]) + text[1:], Command: "flotilla status"}}
}

// shortGroups lists groups that need more copies. If there is only one left, the next failure may lose data.
func shortGroups(v report.Survival) (problems []Problem) {
	for _, short := range v.Problems() {
		p := Problem{Level: levelWarning, Text: strings.ToUpper(short.Text[:1]) + short.Text[1:], Command: "flotilla status"}
		if short.Copies <= 1 {
			p.Level = levelProblem
		}
		problems = append(problems, p)
	}
	return problems
}

func moveProblems(s *flotillav1.ClusterStatus, now time.Time) (problems []Problem) {
	for _, m := range s.Moves {
		begun := unixMilli(m.Begun)
		if waited := now.Sub(time.UnixMilli(begun)); begun > 0 && m.WaitingFor != "" && waited >= stuckAfter {
			problems = append(problems, Problem{Level: levelWarning, Move: m.Id, Command: fmt.Sprintf("flotilla explain shard %d", m.Shard),
				Text: fmt.Sprintf("The move of shard %d to group %d has been under way for %s and waits for %s", m.Shard, m.To, spoken(waited), cut(m.WaitingFor))})
		}
	}
	return problems
}

// otherProblems lists what the cluster waits for, and the warnings of its nodes.
func otherProblems(s *flotillav1.ClusterStatus) (problems []Problem) {
	add := func(text, command string) {
		problems = append(problems, Problem{Level: levelWarning, Text: cut(text), Command: command})
	}
	for _, w := range s.TxnWaits {
		if report.IsTxnProblem(w) {
			add(report.TxnWaitText(s, w), "flotilla status")
		}
	}
	for _, what := range s.WaitingFor {
		if !report.IsForLeader(what) && !report.IsForMoreNodes(s, what) {
			add("The cluster waits for "+what, "flotilla status")
		}
	}
	for _, what := range s.Warnings {
		add(what, "")
	}
	return problems
}

// spoken returns a duration as people say it, which changes seldom.
func spoken(d time.Duration) string {
	switch {
	case d < 10*time.Second:
		return "a few seconds"
	case d < time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds())/10*10)
	case d < time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h", int(d.Hours()))
	}
	return fmt.Sprintf("%d days", int(d.Hours())/24)
}
