package shardctrler

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// refusalPauseMin and refusalPauseMax bound the pause before a refused operation is proposed again.
	refusalPauseMin = 100 * time.Millisecond
	refusalPauseMax = 30 * time.Second
	// refusalsBeforeWarning is the number of refusals in a row that count as a fault. A single one can follow from an order
	// that has overtaken the plan.
	refusalsBeforeWarning = 3
	// refusalWarningsMax limits the warnings about refusals. Many groups may have the same one.
	refusalWarningsMax = 3
)

// refusedOperations tracks the operations that the log refuses as invalid, which is a fault of the planner. The planner would
// propose them again at once, and each proposal is an entry in the log.
type refusedOperations map[refusalKey]refusal

// refusalKey identifies the operations of one kind on one group. The group is 0 for those that take effect at once.
type refusalKey struct {
	group raft.GroupID
	kind  string
}

type refusal struct {
	err       *topology.InvalidError
	count     int
	notBefore time.Time
}

func refusalKeyOf(o topology.Operation) refusalKey {
	group, _ := o.Group()
	return refusalKey{group, o.Body.Kind()}
}

// record notes how the log has responded to a plan. errs has an element for each operation.
func (all refusedOperations) record(now time.Time, planned []topology.Operation, errs []error) {
	refused := make(map[refusalKey]*topology.InvalidError)
	for i, err := range errs {
		if invalid, isInvalid := errors.AsType[*topology.InvalidError](err); isInvalid {
			refused[refusalKeyOf(planned[i])] = invalid
		}
	}
	maps.DeleteFunc(all, func(key refusalKey, _ refusal) bool { return refused[key] == nil })
	for key, err := range refused {
		count := all[key].count
		all[key] = refusal{err, count + 1, now.Add(backoff.Backoff{First: refusalPauseMin, Max: refusalPauseMax}.Delay(count))}
	}
}

// admit reports whether a plan should be proposed now, and forgets the refusals that it no longer runs into. A plan with
// any other operation is proposed whole, so that it holds up no work and can be replayed.
func (all refusedOperations) admit(now time.Time, planned []topology.Operation) (isDue bool) {
	isPlanned := make(map[refusalKey]bool)
	for _, o := range planned {
		key := refusalKeyOf(o)
		isPlanned[key] = true
		isDue = isDue || !now.Before(all[key].notBefore)
	}
	maps.DeleteFunc(all, func(key refusalKey, _ refusal) bool { return !isPlanned[key] })
	return isDue
}

// lasting returns the keys of the refusals that count as faults, sorted.
func (all refusedOperations) lasting() (keys []refusalKey) {
	for key, r := range all {
		if r.count >= refusalsBeforeWarning {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, func(a, b refusalKey) int { return cmp.Or(cmp.Compare(a.group, b.group), cmp.Compare(a.kind, b.kind)) })
	return keys
}

// groups returns the groups with lasting refusals.
func (all refusedOperations) groups() map[raft.GroupID]bool {
	groups := make(map[raft.GroupID]bool)
	for _, key := range all.lasting() {
		if key.group != 0 {
			groups[key.group] = true
		}
	}
	return groups
}

// warnings describes the lasting refusals.
func (all refusedOperations) warnings(names phrase.Names) (lines []string) {
	keys := all.lasting()
	for _, key := range keys[:min(len(keys), refusalWarningsMax)] {
		lines = append(lines, names.Sprintf("the config group refuses the planner's operation %s as invalid (%s): please report this",
			key.kind, topology.ShowError(all[key].err, names)))
	}
	if len(keys) > refusalWarningsMax {
		lines = append(lines, names.Sprintf("the config group refuses more operations of the planner (%d)", len(keys)-refusalWarningsMax))
	}
	return lines
}
