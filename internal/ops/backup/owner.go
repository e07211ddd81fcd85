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

// ErrOtherCluster means that the location belongs to another cluster.
var ErrOtherCluster = errors.New("these backups belong to another cluster")

// Own ensures that a location belongs to a cluster, and must be called before storing anything there. It claims an
// empty location, or one from release 0.2.0 that has backups of this cluster. If takeOver is true, it also takes the
// location from another owner, for example from a lost cluster.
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

// takeBack returns a location to the primary from which a standby has claimed it. Unless the standby is known to be
// abandoned, this requires acceptLoss, and marks the current owner as replaced.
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

// claimLate records an earlier take-over at a location that was lost at the time, and has since come back or been
// recreated. The old primary's archive then freezes the old primary. Unless anyLocation is set, this must be the
// location that the standby followed, so that a drill with a copy of the archive cannot stop the primary. claimLate
// does nothing if the cluster was never a standby.
func claimLate(ctx context.Context, cluster Cluster, m *shardmap.Map, at *repository.Repository, anyLocation bool) error {
	// If no node responds, the caller fails in its next step.
	responses, _ := describe(ctx, cluster, m)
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

// Owns reports whether a location belongs to a cluster. It stores nothing, so it also works on a full disk.
func Owns(ctx context.Context, cluster Cluster, at *repository.Repository) bool {
	m, err := cluster.Map(ctx)
	if err != nil {
		return false
	}
	owner, err := at.Owner(ctx)
	if err != nil || owner != "" {
		return err == nil && owner == m.ClusterID
	}
	// A location from release 0.2.0 has no owner file, so its records decide.
	records, err := Records(ctx, at)
	return err == nil && len(records) > 0 && len(Of(m.ClusterID, records)) == len(records)
}

// clusterSpan holds a cluster's records, and the times of the first and the last by that cluster's clocks.
type clusterSpan struct {
	records  []*Record
	from, to int64
}

func (l *clusterSpan) id() string { return l.records[0].ClusterID }

// clusterSpans returns a span for each cluster that has records, sorted by start.
func clusterSpans(records []*Record) (all []clusterSpan) {
	for own := range ByCluster(records) {
		l := clusterSpan{records: own, from: never}
		var before *Record
		for _, r := range own {
			at := r.step(before).Clock
			before = r
			l.from = min(l.from, at)
			l.to = max(l.to, at)
		}
		all = append(all, l)
	}
	slices.SortFunc(all, func(a, b clusterSpan) int { return int(min(max(a.from-b.from, -1), 1)) })
	return all
}

// Belonging returns the records of the cluster that used a location at the given time. That is either the current
// owner, or a predecessor from which the owner was restored. It returns an error if several clusters used the location
// at that time, and none of them is the owner.
func Belonging(records []*Record, owner string, at int64) ([]*Record, error) {
	// together is the last set of overlapping spans that starts by the given time.
	var together []clusterSpan
	until := int64(0)
	for _, l := range clusterSpans(records) {
		if len(together) > 0 && l.from > until {
			if l.from > at {
				break
			}
			together = nil
		}
		together = append(together, l)
		until = max(until, l.to)
	}
	if len(together) == 0 {
		return nil, nil
	}
	if i := slices.IndexFunc(together, func(l clusterSpan) bool { return l.id() == owner }); i >= 0 {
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
