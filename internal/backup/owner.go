package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A location (a backup directory or bucket) belongs to one cluster at a time, so that two clusters cannot mix their backups.

// ErrOtherCluster means that the location belongs to another cluster.
var ErrOtherCluster = errors.New("these backups belong to another cluster")

// EnsureOwner ensures that a location belongs to a cluster, and must be called before storing anything there. It claims an
// empty location, or one from release 0.2.0 that has backups of this cluster. If takeOver is true, it also takes the
// location from another owner, for example from a lost cluster.
func EnsureOwner(ctx context.Context, repo *repository.Repository, cluster string, takeOver bool) error {
	owner, err := repo.Owner(ctx)
	if err != nil || owner == cluster {
		return err
	}
	if owner == "" && !takeOver {
		listing, err := ListRecords(ctx, repo)
		if err != nil {
			return err
		}
		records := listing.Records
		if len(records) == 0 && len(listing.Damaged) > 0 {
			return fmt.Errorf("it is unknown whose backups %s has, because %w. If they are this cluster's, "+
				"run flotilla backup create with --take-over and --accept-loss once", repo, listing.CheckLatest(cluster))
		}
		if len(records) > 0 && len(RecordsOf(cluster, records)) == 0 {
			owner = records[len(records)-1].ClusterID
		}
	}
	if owner != "" && !takeOver {
		return fmt.Errorf("%w (%s): choose another place. If this cluster permanently replaces that one, or is that one after flotilla config recover, run flotilla backup create with --take-over once", ErrOtherCluster, owner)
	}
	return repo.Claim(ctx, cluster, owner)
}

// takeOwnership is EnsureOwner for a cluster that may have replaced the location's owner, or may have been replaced
// itself.
func takeOwnership(ctx context.Context, cluster Cluster, m *shardmap.Map, repo *repository.Repository, o Options) error {
	owner, err := repo.Owner(ctx)
	// If the location stays with another cluster, the errors below say more.
	if mayStore := owner == "" || owner == m.ClusterID || o.TakeOver; err == nil && mayStore {
		err = CheckCanCopy(ctx, cluster, m)
	}
	if err != nil {
		return err
	}
	ownership, err := LastMention(ctx, repo, m.ClusterID)
	switch {
	case err != nil:
		return err
	case ownership.ID == "":
		if err := ClaimLate(ctx, cluster, m, repo, false /* anyLocation */); err != nil {
			return err
		}
	case ownership.Replaces == m.ClusterID && o.TakeOver:
		return takeBack(ctx, repo, ownership, o.AcceptLoss)
	case ownership.Replaces == m.ClusterID:
		return ReplacedError{ownership.ID}
	}
	return EnsureOwner(ctx, repo, m.ClusterID, o.TakeOver)
}

// takeBack returns a location to the primary after a standby has claimed it. That is always allowed if the standby is
// known to be abandoned. Otherwise takeBack requires acceptLoss, and marks the current owner as replaced.
func takeBack(ctx context.Context, repo *repository.Repository, claim repository.Ownership, acceptLoss bool) error {
	current, err := repo.Ownership(ctx)
	switch {
	case err != nil:
		return err
	case current.Abandoned && current.ID == claim.ID:
		return repo.SwapOwnership(ctx, current, repository.Ownership{ID: claim.Replaces})
	case acceptLoss:
		return repo.SwapOwnership(ctx, current, repository.Ownership{ID: claim.Replaces, Replaces: current.ID, TakenBack: true})
	}
	return fmt.Errorf("%w, and may have newer writes. Taking %s back would freeze that cluster. "+
		"If it is permanently lost or was abandoned, add --accept-loss", ReplacedError{claim.ID}, repo)
}

// A standby is closed under the name StandbyPrefix + the primary's cluster ID.
const StandbyPrefix = "standby-of-"

// ClaimLate claims a location for a former standby that took over while the location was lost. The location has since
// come back or been recreated. The old primary's archive then sees the claim, and freezes the old primary. Unless
// anyLocation is set, repo must be the location that the standby followed, so that a drill with a copy of the archive
// cannot stop the primary. ClaimLate does nothing if the cluster was never a standby.
func ClaimLate(ctx context.Context, cluster Cluster, m *shardmap.Map, repo *repository.Repository, anyLocation bool) error {
	// If no node responds, the caller fails in its next step.
	responses, _ := Describe(ctx, cluster, m)
	for _, r := range responses {
		primary, wasStandby := strings.CutPrefix(r.GetRestored(), StandbyPrefix)
		if !wasStandby {
			continue
		}
		if !anyLocation && r.GetFollowed() != repo.String() {
			continue
		}
		current, err := repo.Ownership(ctx)
		if err != nil {
			return err
		}
		isOwnWithoutPredecessor := current.ID == m.ClusterID && current.Replaces == ""
		isNew := current.ID == "" || isOwnWithoutPredecessor
		if !isNew && (current.ID != primary || current.TakenBack) {
			return nil
		}
		return repo.SwapOwnership(ctx, current, repository.Ownership{ID: m.ClusterID, Replaces: primary, SkippedArchiveEnd: true})
	}
	return nil
}

// IsOwner reports whether a location belongs to a cluster. It stores nothing, so it also works on a full disk.
func IsOwner(ctx context.Context, cluster Cluster, repo *repository.Repository) bool {
	m, err := cluster.Map(ctx)
	if err != nil {
		return false
	}
	owner, err := repo.Owner(ctx)
	if err != nil || owner != "" {
		return err == nil && owner == m.ClusterID
	}
	// A location from release 0.2.0 has no owner file, so its records decide.
	records, err := LoadRecords(ctx, repo)
	return err == nil && len(records) > 0 && len(RecordsOf(m.ClusterID, records)) == len(records)
}

// clusterSpan holds a cluster's records, and the times of the first and the last by that cluster's clocks.
type clusterSpan struct {
	records  []*Record
	from, to int64
}

func (s *clusterSpan) id() string { return s.records[0].ClusterID }

// clusterSpans returns a span for each cluster that has records, sorted by start.
func clusterSpans(records []*Record) (spans []clusterSpan) {
	for clusterRecords := range ByCluster(records) {
		span := clusterSpan{records: clusterRecords, from: never}
		var previous *Record
		for _, r := range clusterRecords {
			clockTime := r.clockSample(previous).Clock
			previous = r
			span.from = min(span.from, clockTime)
			span.to = max(span.to, clockTime)
		}
		spans = append(spans, span)
	}
	slices.SortFunc(spans, func(a, b clusterSpan) int { return int(min(max(a.from-b.from, -1), 1)) })
	return spans
}

// RecordsOfOwnerAt returns the records of the cluster that used a location at the given time. That is either the current
// owner, or a predecessor from which the owner was restored. It returns an error if several clusters used the location
// at that time, and none of them is the owner.
func RecordsOfOwnerAt(records []*Record, owner string, wallTime int64) ([]*Record, error) {
	// overlapping is the last set of overlapping spans that starts by the given time.
	var overlapping []clusterSpan
	overlapEnd := int64(0)
	for _, span := range clusterSpans(records) {
		if len(overlapping) > 0 && span.from > overlapEnd {
			if span.from > wallTime {
				break
			}
			overlapping = nil
		}
		overlapping = append(overlapping, span)
		overlapEnd = max(overlapEnd, span.to)
	}
	if len(overlapping) == 0 {
		return nil, nil
	}
	if i := slices.IndexFunc(overlapping, func(span clusterSpan) bool { return span.id() == owner }); i >= 0 {
		return overlapping[i].records, nil
	}
	if len(overlapping) == 1 {
		return overlapping[0].records, nil
	}
	var ids []string
	for _, span := range overlapping {
		ids = append(ids, span.id())
	}
	return nil, fmt.Errorf("several clusters have stored backups here: choose one with --cluster: %s", strings.Join(ids, ", "))
}
