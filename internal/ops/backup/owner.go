package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ErrOtherCluster: the place belongs to another cluster.
var ErrOtherCluster = errors.New("these backups belong to another cluster")

// Own makes sure that a place belongs to a cluster, before it stores anything there. An empty place becomes its own, and so does one of release 0.2.0 with
// backups of this cluster. takeOver takes the place from the cluster that had it, for example because that is lost.
func Own(ctx context.Context, at *repository.Repository, cluster string, takeOver bool) error {
	owner, err := at.Owner(ctx)
	if err != nil || owner == cluster {
		return err
	}
	if owner == "" && !takeOver {
		records, err := Records(ctx, at)
		if err != nil {
			return err
		}
		if len(records) > 0 && len(Of(cluster, records)) == 0 {
			owner = records[len(records)-1].ClusterID
		}
	}
	if owner != "" && !takeOver {
		return fmt.Errorf("%w (%s): choose another place. If this cluster permanently replaces that one, or is that one after flotilla config recover, run flotilla backup create with --take-over once", ErrOtherCluster, owner)
	}
	return at.Claim(ctx, cluster, owner)
}

// takeOwnership is Own for a cluster that may have replaced the location's owner, or may have been replaced itself.
func takeOwnership(ctx context.Context, cluster Cluster, m *shardmap.Map, at *repository.Repository, o Options) error {
	mention, err := lastMention(ctx, at, m.ClusterID)
	switch {
	case err != nil:
		return err
	case mention.ID == "":
		if err := claimLate(ctx, cluster, m, at, false); err != nil {
			return err
		}
	case mention.Replaces == m.ClusterID && o.TakeOver:
		return takeBack(ctx, at, mention, o.AcceptLoss)
	case mention.Replaces == m.ClusterID:
		return replacedError{mention.ID}
	}
	return Own(ctx, at, m.ClusterID, o.TakeOver)
}

// takeBack returns a location to the cluster from which a standby has claimed it. Unless that standby is known to be
// abandoned, this needs acceptLoss, and the current owner counts as replaced in turn.
func takeBack(ctx context.Context, at *repository.Repository, claim repository.Ownership, acceptLoss bool) error {
	current, err := at.Ownership(ctx)
	switch {
	case err != nil:
		return err
	case current.Abandoned && current.ID == claim.ID:
		return at.SwapOwnership(ctx, current, repository.Ownership{ID: claim.Replaces})
	case acceptLoss:
		return at.SwapOwnership(ctx, current, repository.Ownership{ID: claim.Replaces, Replaces: current.ID, TakenBack: true})
	}
	return fmt.Errorf("%w, and may have newer writes. Taking %s back would freeze that cluster. "+
		"If it is permanently lost or was abandoned, add --accept-loss", replacedError{claim.ID}, at)
}

// claimLate records a take-over at a location that was lost at the time, and has come back or has been made anew. The
// old primary's archive then freezes that cluster. Unless anyLocation is set, it must be the location that the standby
// has followed: a drill with a copy of the archive must not stop the primary. For other clusters it does nothing.
func claimLate(ctx context.Context, cluster Cluster, m *shardmap.Map, at *repository.Repository, anyLocation bool) error {
	responses, _ := describe(ctx, cluster, m) // If no node answers, the caller fails in its next step.
	for _, r := range responses {
		primary, wasStandby := strings.CutPrefix(r.GetRestored(), standbyPrefix)
		if !wasStandby || !anyLocation && r.GetFollowed() != at.String() {
			continue
		}
		current, err := at.Ownership(ctx)
		if err != nil {
			return err
		}
		isNew := current.ID == "" || current.ID == m.ClusterID && current.Replaces == ""
		if !isNew && (current.ID != primary || current.TakenBack) {
			return nil
		}
		return at.SwapOwnership(ctx, current, repository.Ownership{ID: m.ClusterID, Replaces: primary, Unread: true})
	}
	return nil
}

// Owns reports whether a place belongs to a cluster. It stores nothing, so it works on a full disk too.
func Owns(ctx context.Context, cluster Cluster, at *repository.Repository) bool {
	m, err := cluster.Map(ctx)
	if err != nil {
		return false
	}
	owner, err := at.Owner(ctx)
	if err != nil || owner != "" {
		return err == nil && owner == m.ClusterID
	}
	records, err := Records(ctx, at) // of release 0.2.0
	return err == nil && len(records) > 0 && len(Of(m.ClusterID, records)) == len(records)
}

// life is the time between the first and the last record of a cluster, by its clocks.
type life struct {
	records  []*Record
	from, to int64
}

func (l *life) id() string { return l.records[0].ClusterID }

// lives returns the clusters of a place, those that began later behind the others.
func lives(records []*Record) (all []life) {
	for own := range ByCluster(records) {
		l := life{records: own, from: never}
		var before *Record
		for _, r := range own {
			at := r.step(before).Clock
			before = r
			l.from, l.to = min(l.from, at), max(l.to, at)
		}
		all = append(all, l)
	}
	slices.SortFunc(all, func(a, b life) int { return int(min(max(a.from-b.from, -1), 1)) })
	return all
}

// Belonging returns the records of the cluster to which a place belonged at a time. That is its owner, or one that was there before: then the owner was
// restored from it. It is an error if several clusters used the place at that time, and none of them is the owner.
func Belonging(records []*Record, owner string, at int64) ([]*Record, error) {
	var together []life // that overlap, and were the last to begin before the time
	until := int64(0)
	for _, l := range lives(records) {
		if len(together) > 0 && l.from > until {
			if l.from > at {
				break
			}
			together = nil
		}
		together, until = append(together, l), max(until, l.to)
	}
	if len(together) == 0 {
		return nil, nil
	}
	if i := slices.IndexFunc(together, func(l life) bool { return l.id() == owner }); i >= 0 {
		return together[i].records, nil
	}
	if len(together) == 1 {
		return together[0].records, nil
	}
	var ids []string
	for _, l := range together {
		ids = append(ids, l.id())
	}
	return nil, fmt.Errorf("several clusters have stored backups here: choose one with --cluster: %s", strings.Join(ids, ", "))
}
