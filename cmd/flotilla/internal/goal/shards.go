package goal

import (
	"fmt"
	"maps"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// This file has the goals that --wait waits for after commands on shards and groups. Each checks the polled state of the
// cluster (Facts), in which a shard's owner is the group that should have it, and its server the group that has it now.

// Shards is the goal that each shard is served by its group, and that its move is verified.
func Shards(targets map[uint64]uint64) Goal {
	shards := slices.Sorted(maps.Keys(targets))
	return Goal{needs: needs{config: true}, copies: orderedCopies, check: func(f Facts) Progress {
		var undone []uint64
		for _, shard := range shards {
			if f.owner(shard) != targets[shard] {
				undone = append(undone, shard)
			}
		}
		if len(undone) > 0 {
			return Progress{Undone: fmt.Sprintf("%s will not get there: a move was cancelled or has failed, or a later order has another target; "+
				"see flotilla explain shard %d", listText("shard", undone), undone[0])}
		}
		return f.shardsLeft(shards, arrivalText(shards, slices.Collect(maps.Values(targets))))
	}}
}

// arrivalText says that shards have reached their groups.
func arrivalText(shards, groups []uint64) string {
	verb := "are"
	if len(shards) == 1 {
		verb = "is"
	}
	return fmt.Sprintf("%s %s now served by %s", listText("shard", shards), verb, listText("group", groups))
}

// MoveEnded is the goal that a move has ended.
func MoveEnded(id uint64) Goal {
	return Goal{needs: needs{config: true}, check: func(f Facts) Progress {
		i := slices.IndexFunc(f.Moves, func(m *flotillav1.Move) bool { return m.Id == id })
		if i < 0 {
			return Progress{Text: fmt.Sprintf("move %d has ended", id)}
		}
		return Progress{Left: 1, Text: fmt.Sprintf("move %d has yet to end", id), groups: []uint64{f.Moves[i].From, f.Moves[i].To}}
	}}
}

// GroupsFilled is the goal that new groups have the shards that are assigned to them.
func GroupsFilled(groups []uint64) Goal {
	return Goal{needs: needs{config: true}, copies: orderedCopies, check: func(f Facts) Progress {
		var shards []uint64
		for shard, owner := range f.Config.GetShards() {
			if slices.Contains(groups, owner) {
				shards = append(shards, uint64(shard))
			}
		}
		if i := slices.IndexFunc(groups, func(id uint64) bool { return f.group(id) == nil }); i >= 0 {
			return Progress{Undone: fmt.Sprintf("group %d was removed again", groups[i])}
		}
		if f.IsCancelled {
			return Progress{Undone: cancelled}
		}
		if i := slices.IndexFunc(groups, func(id uint64) bool { return !slices.Contains(f.Config.GetShards(), id) }); i >= 0 {
			return Progress{Undone: fmt.Sprintf("group %d gets no shard: it is being removed, its moves were cancelled, or the shards are pinned", groups[i])}
		}
		return f.shardsLeft(shards, fmt.Sprintf("%s moved to %s", phrase.Plural(len(shards), "shard has", "shards have"), listText("group", groups)))
	}}
}

// GroupRemoved is the goal that a group no longer exists.
func GroupRemoved(group uint64) Goal {
	return Goal{needs: needs{config: true}, copies: orderedCopies, check: func(f Facts) Progress {
		if f.group(group) == nil {
			return Progress{Text: fmt.Sprintf("group %d is removed", group)}
		}
		if slices.Contains(f.Config.GetShards(), group) {
			return Progress{Undone: fmt.Sprintf("group %d is no longer being removed, because its moves were cancelled", group)}
		}
		var shards []uint64
		for shard, a := range f.Map.GetShards() {
			if a.Group == group {
				shards = append(shards, uint64(shard))
			}
		}
		p := f.shardsLeft(shards, fmt.Sprintf("group %d is about to be deleted", group))
		p.Left++
		return p
	}}
}

// Served is the goal that some group serves each of the shards.
func Served(shards []uint64) Goal {
	return Goal{needs: needs{status: true, shards: true}, check: func(f Facts) Progress {
		serving := make(map[uint64]bool)
		for _, s := range f.Status.GetShards() {
			// A shard that no leader has reported counts as owned, but has no number of keys.
			serving[s.Shard] = s.Keys >= 0 && (s.State == "owned" || s.State == "exporting")
		}
		left := slices.DeleteFunc(slices.Clone(shards), func(shard uint64) bool { return serving[shard] })
		if len(left) == 0 {
			return Progress{Text: listText("shard", shards) + ": in service again"}
		}
		return Progress{Left: len(left), Text: "no group serves " + listText("shard", left) + " yet", groups: report.ConvertAll(left, f.server)}
	}}
}

// shardsLeft returns the progress of shards toward the groups that the config assigns them to.
func (f Facts) shardsLeft(shards []uint64, reached string) Progress {
	moving := make(map[uint64]bool)
	for _, m := range f.Moves {
		moving[m.Shard] = true
	}
	var left, groups []uint64
	for _, shard := range shards {
		if moving[shard] || f.server(shard) != f.owner(shard) {
			left, groups = append(left, shard), append(groups, f.server(shard), f.owner(shard))
		}
	}
	if len(left) == 0 {
		return Progress{Text: reached}
	}
	return Progress{Left: len(left), Text: fmt.Sprintf("%s left to move: %s", phrase.Count(len(left), "shard"), listText("shard", left)),
		groups: groups, shards: left}
}
