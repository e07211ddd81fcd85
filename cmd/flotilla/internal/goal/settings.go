package goal

import (
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// BalancedText reports that the cluster is balanced.
const BalancedText = "the cluster is balanced: the planner has nothing left to do"

// Balanced is the goal that the planner has nothing left to do after a setting has got a value.
func Balanced(setting, value string) Goal {
	return whileSet(setting, value, Goal{needs: needs{queue: true}, copies: balancingCopies, check: func(f Facts) Progress {
		if f.Queue.GetBalanced() {
			return Progress{Text: BalancedText}
		}
		shards, replicas := f.Queue.GetShards(), f.Queue.GetReplicas()
		queued := shards.GetRunning() + shards.GetWaiting() + replicas.GetRunning() + replicas.GetWaiting()
		return Progress{Left: 1 + int(queued), Text: "the cluster is not balanced yet", groups: report.ConvertAll(f.Map.GetGroups(), (*flotillav1.Group).GetId)}
	}})
}

// whileSet returns a goal that is undone when a setting gets another value.
func whileSet(setting, value string, g Goal) Goal {
	check := g.check
	g.needs.settings = true
	g.check = func(f Facts) Progress {
		if now := settingValue(f.Settings, setting); now != value {
			return Progress{Undone: fmt.Sprintf("the setting %s is now %q", setting, now)}
		}
		return check(f)
	}
	return g
}

// settingValue returns the value of a setting, or "" if it is unknown.
func settingValue(settings *flotillav1.ClusterSettings, name string) string {
	for _, s := range settings.GetSettings() {
		if s.Name == name {
			return s.Value
		}
	}
	return ""
}
