package console

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

const (
	problemsMax = 50
	configGroup = 1
)

// healthOf formats health, the result of report.Judge for the status s, for the page.
func healthOf(s *flotillav1.ClusterStatus, health report.Health, now time.Time) Health {
	h := Health{Level: string(health.Level)}
	for i, c := range health.Concerns {
		if i == problemsMax {
			h.Problems = append(h.Problems, Problem{Level: string(c.Level), Text: fmt.Sprintf("And %d more", len(health.Concerns)-i), Command: "flotilla status --check"})
			break
		}
		h.Problems = append(h.Problems, Problem{Kind: c.Kind, Level: string(c.Level), Text: sentence(c.Text), Command: c.Command, Node: c.Node, Group: c.Group, Move: c.Move})
	}
	if p := report.ProgressOf(s); p != nil {
		h.Progress = &Progress{Text: sentence(p.Text), Percent: p.Percent}
	}
	for _, line := range report.DrainTexts(s) {
		h.Drains = append(h.Drains, sentence(line))
	}
	if v := s.Verification; v != nil {
		h.Verified = "Last verified: " + report.VerifiedText(v, func(t time.Time) string { return report.RoughDuration(now.Sub(t)) + " ago" }) + "."
	}
	h.Summary = "There are no groups yet."
	if len(s.Groups) > 1 {
		h.Summary = groupSummary(s) + nodeSummary(s, now)
		if closed, ok := report.ClosedStateOfCluster(s, now); ok {
			h.Summary = closed.Text() + nodeSummary(s, now)
		}
		if health.Survival.Failures >= 0 {
			h.Summary += " The data " + health.Survival.Phrase() + "."
		}
	}
	return h
}

// withoutEtcdNames replaces the warnings about virtual etcds by a single one that has no names.
func (h Health) withoutEtcdNames() Health {
	isAboutEtcd := func(p Problem) bool { return p.Kind == concern.EtcdNearlyFull }
	if first := slices.IndexFunc(h.Problems, isAboutEtcd); first >= 0 {
		nameless := Problem{Kind: concern.EtcdNearlyFull, Level: h.Problems[first].Level, Text: "A virtual etcd is nearly full", Command: "flotilla etcd list"}
		h.Problems = slices.Insert(slices.DeleteFunc(slices.Clone(h.Problems), isAboutEtcd), first, nameless)
	}
	return h
}

// sentence capitalizes a text, unless it begins with a command.
func sentence(text string) string {
	if text == "" || text[0] > 'z' || strings.HasPrefix(text, "flotilla ") {
		return text
	}
	return strings.ToUpper(text[:1]) + text[1:]
}

// nodeSummary returns the end of the summary, which says which nodes are up or down.
func nodeSummary(s *flotillav1.ClusterStatus, now time.Time) string {
	down := downNodeTexts(s, now)
	switch up := nodesUp(s); {
	case len(down) > 2:
		return fmt.Sprintf(". %d nodes are down.", len(down))
	case len(down) > 0:
		return ". " + strings.Join(down, ". ") + "."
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
	if refusals.Of(err) == refusals.NotInitialised {
		command = "flotilla init"
	}
	return Health{Level: string(report.Problem), Summary: "This node cannot tell how the cluster is: " + text,
		Problems: []Problem{{Level: string(report.Problem), Text: text, Command: command}}}
}

// groupSummary says which data groups serve. It omits leaderless groups without shards, which are being created or
// removed.
func groupSummary(s *flotillav1.ClusterStatus) string {
	total := 0
	var leaderless []string
	for _, g := range s.Groups {
		isCreatedOrRemoved := g.Shards == 0 && g.LeaderNode == 0
		if g.Id == configGroup || isCreatedOrRemoved {
			continue
		}
		total++
		if g.LeaderNode == 0 {
			leaderless = append(leaderless, fmt.Sprint(g.Id))
		}
	}
	switch {
	case len(leaderless) == 0 && total == 1:
		return "The group serves"
	case len(leaderless) == 0:
		return fmt.Sprintf("All %d groups serve", total)
	case len(leaderless) == 1 && total > 1:
		return fmt.Sprintf("Group %s does not serve, %s", leaderless[0], othersText(total-1))
	case len(leaderless) == total:
		return "No group serves"
	case len(leaderless) > 5:
		return fmt.Sprintf("%d of %d groups do not serve", len(leaderless), total)
	}
	last := len(leaderless) - 1
	return fmt.Sprintf("Groups %s and %s do not serve, %s", strings.Join(leaderless[:last], ", "), leaderless[last], othersText(total-len(leaderless)))
}

func othersText(n int) string {
	if n == 1 {
		return "the other one does"
	}
	return fmt.Sprintf("the other %d do", n)
}

// downNodeTexts returns a sentence for each node that is down.
func downNodeTexts(s *flotillav1.ClusterStatus, now time.Time) (texts []string) {
	for _, n := range s.Nodes {
		if n.Node.GetState() != "down" {
			continue
		}
		text := n.Node.GetName() + " is down"
		if n.DownSinceMs > 0 {
			text = fmt.Sprintf("%s has been down for %s", n.Node.GetName(), report.RoughDuration(now.Sub(time.UnixMilli(n.DownSinceMs))))
		}
		if left := time.UnixMilli(n.ReplacedAtMs).Sub(now); n.ReplacedAtMs > 0 && left > 0 {
			text += ", its replicas move in " + report.RoughDuration(left)
		} else if n.ReplacedAtMs > 0 {
			text += ", its replicas are moving"
		}
		texts = append(texts, text)
	}
	return texts
}
