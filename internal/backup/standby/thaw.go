package standby

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A freeze closes a cluster to clients so that a standby can take over without loss, and a thaw undoes it. A planned
// take-over and a thaw of the same freeze must not both succeed. The two commands do not communicate, so the ownership file
// at the archive's location (its directory or bucket) arbitrates:
//
//  1. Thaw renames the freeze to protocol.Thawing. Records started after that show no freeze, so a later take-over
//     cannot claim the location.
//  2. Thaw rewrites the location's ownership unchanged (RevokeFreeze). An earlier take-over has read the old version,
//     so its compare-and-swap fails. If Thaw cannot write to the location, it waits for the archive, which does the
//     same before it saves its first record without the freeze.
//  3. Thaw opens the groups.

// ThawOptions are the options of Thaw.
type ThawOptions struct {
	// Archive is the location of the cluster's archive. It may be left out if the archive is running, or if the
	// location is a directory on this machine.
	Archive backup.Location
	// AcceptLoss thaws the cluster even if another one may have replaced it.
	AcceptLoss bool
}

// Thaw makes a frozen cluster serve again, unless a standby or a Redis may have replaced it. It can be repeated.
func Thaw(ctx context.Context, cluster backup.Cluster, o ThawOptions) error {
	closedStates, m, err := backup.ClosedStates(ctx, cluster)
	if err != nil || len(closedStates) == 0 {
		return err
	}
	t := &thaw{ThawOptions: o, cluster: backup.ShareMaps(ctx, cluster), m: m, freezeNames: make(map[raft.GroupID]string)}
	for id, c := range closedStates {
		if c.GetReason() != flotillav1.Closure_FREEZE {
			return fmt.Errorf("the cluster is not frozen, but closed for %s: see flotilla status", c.GetName())
		}
		t.freezeNames[id] = c.GetName()
	}
	if o.AcceptLoss {
		// Clear any note of a finished export, at the locations that can be reached.
		_, _ = t.revokeEverywhere(ctx)
	} else if err := t.excludeSuccessors(ctx); err != nil && ctx.Err() != nil {
		return backup.IfInterrupted(ctx, err, "the cluster stays frozen: run the command again")
	} else if err != nil {
		return fmt.Errorf("%w. The cluster stays frozen, so that only one side takes writes. If you are sure that "+
			"no successor is in use, add --accept-loss", err)
	}
	err = t.stepFrozen(ctx, flotillav1.CloseRequest_THAW)
	return backup.IfInterrupted(ctx, err, "some groups may still be frozen: run the command again")
}

// thaw is one run of Thaw.
type thaw struct {
	ThawOptions
	cluster backup.Cluster
	m       *shardmap.Map
	// freezeNames has the name of each frozen group's freeze.
	freezeNames map[raft.GroupID]string
	// successor is the cluster that has replaced this one, according to the groups. It is cleared if a location shows
	// that this cluster has since taken it back from that successor.
	successor string
	// revokedLocations has the names of the locations at which the freeze has been revoked.
	revokedLocations []string
}

// stepFrozen sends a step to each frozen group, under the name of that group's freeze.
func (t *thaw) stepFrozen(ctx context.Context, step flotillav1.CloseRequest_Step) error {
	return backup.EachDataGroup(t.m, func(id raft.GroupID) (err error) {
		if name, frozen := t.freezeNames[id]; frozen {
			q := &flotillav1.CloseRequest{Step: step, Reason: flotillav1.Closure_FREEZE}
			_, err = backup.CloserOf(name, t.cluster, t.m).Step(ctx, id, q)
		}
		return err
	})
}

// rename renames the freeze of the groups that allow it.
func (t *thaw) rename(ctx context.Context, newName string) error {
	for id, oldName := range t.freezeNames {
		if protocol.MayRenameFreeze(oldName, newName) {
			t.freezeNames[id] = newName
		}
	}
	return t.stepFrozen(ctx, flotillav1.CloseRequest_CLOSE)
}

// excludeSuccessors makes sure that nothing has replaced the cluster, and that no planned take-over will.
func (t *thaw) excludeSuccessors(ctx context.Context) error {
	for _, name := range t.freezeNames {
		if name == protocol.Exported {
			return backup.ErrExported
		}
		if successor, replaced := protocol.Successor(name); replaced {
			t.successor = successor
		}
	}
	if err := t.rename(ctx, protocol.Thawing); err != nil {
		return err
	}
	err := t.checkArchives(ctx)
	var replaced backup.ReplacedError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &replaced):
		return errors.Join(err, backup.Retire(ctx, t.cluster, t.m, replaced.Successor))
	case errors.Is(err, backup.ErrExported):
		return errors.Join(err, t.rename(ctx, protocol.Exported))
	}
	return errors.Join(err, t.rename(ctx, protocol.Frozen))
}

// checkArchives revokes the freeze at all locations, directly or through their archives.
func (t *thaw) checkArchives(ctx context.Context) error {
	unreached, err := t.revokeEverywhere(ctx)
	if err != nil {
		return err
	}
	if t.successor != "" {
		return backup.ReplacedError{Successor: t.successor}
	}
	if err := t.awaitArchives(ctx, unreached); err != nil {
		return err
	}
	if len(unreached) == 0 {
		return nil
	}
	// Even if the location has never shown this freeze, a standby may have taken over with --accept-loss.
	location := locationOf(slices.Min(slices.Collect(maps.Keys(unreached))))
	if slices.Contains(t.revokedLocations, location) {
		return fmt.Errorf("%s was lost and created again, so it cannot show whether a standby has taken over. "+
			"Run flotilla status at the standby", location)
	}
	return fmt.Errorf("cannot check whether a standby has taken over: the archive at %s has saved no new record, "+
		"and this command cannot reach that location. Start the archive, or pass --archive and its --key-file", location)
}

// locationOf returns the location in an archive's name; see flotillav1.KeepLogRequest.
func locationOf(archive string) string { return archive[:max(0, strings.LastIndexByte(archive, '@'))] }

// knownArchives returns the latest state of each archive that the nodes know, by name.
func (t *thaw) knownArchives(ctx context.Context) (map[string]*flotillav1.KnownArchive, error) {
	responses, err := backup.Describe(ctx, t.cluster, t.m)
	known := make(map[string]*flotillav1.KnownArchive)
	for _, r := range responses {
		for _, a := range r.GetArchives() {
			if a.GetCut() >= known[a.GetArchive()].GetCut() {
				known[a.GetArchive()] = a
			}
		}
	}
	return known, err
}

// revokeEverywhere revokes the freeze at the locations that it can reach, and returns the archives at the locations
// that it cannot reach.
func (t *thaw) revokeEverywhere(ctx context.Context) (unreached map[string]*flotillav1.KnownArchive, err error) {
	if unreached, err = t.knownArchives(ctx); err != nil {
		return nil, err
	}
	forget := func(id string) {
		maps.DeleteFunc(unreached, func(name string, _ *flotillav1.KnownArchive) bool { return strings.HasSuffix(name, "@"+id) })
	}
	if t.Archive.Name != "" {
		id, err := t.revokeAt(ctx, t.Archive)
		if err != nil {
			return nil, err
		}
		forget(id)
	}
	for name := range unreached {
		switch id, err := t.revokeAt(ctx, backup.Location{Options: t.Archive.Options}.OrDirectory(locationOf(name))); {
		case err == nil:
			forget(id)
		case errors.Is(err, backup.ErrExported), errors.As(err, new(backup.ReplacedError)):
			return nil, err
		}
	}
	return unreached, nil
}

// revokeAt revokes the freeze at one location, and returns the location's ID.
func (t *thaw) revokeAt(ctx context.Context, l backup.Location) (id string, err error) {
	repo, err := l.Open(ctx)
	if err != nil {
		return "", err
	}
	defer repo.Close()
	id, err = backup.RevokeFreeze(ctx, repo, t.m.ClusterID, t.AcceptLoss)
	if err == nil {
		t.revokedLocations = append(t.revokedLocations, repo.String())
	}
	if err != nil || t.successor == "" {
		return id, err
	}
	earlier, err := repo.FindOwnership(ctx, func(o repository.Ownership) bool { return o.ID == t.successor })
	if earlier.Replaces == t.m.ClusterID {
		t.successor = ""
	}
	return id, err
}

// awaitArchives waits for each of the given archives to save a new record without the freeze, and removes those that do
// from the map.
func (t *thaw) awaitArchives(ctx context.Context, unreached map[string]*flotillav1.KnownArchive) error {
	var timeout time.Duration
	for _, a := range unreached {
		timeout = max(timeout, backup.CallTimeout+2*time.Duration(a.GetEvery())*time.Millisecond)
	}
	for began := time.Now(); len(unreached) > 0 && time.Since(began) < min(timeout, freezeTimeout); {
		if err := tick.Sleep(ctx, 5*backup.PollInterval); err != nil {
			return err
		}
		known, err := t.knownArchives(ctx)
		if err == nil {
			err = t.checkStillThawing(ctx)
		}
		if err != nil {
			return err
		}
		for name, oldState := range unreached {
			switch newState := known[name]; {
			case newState.GetCut() <= oldState.GetCut():
			case newState.GetExported():
				return backup.ErrExported
			case oldState.GetCut() == 0, newState.GetFrozen():
				// The record may have been started before the thaw, so wait for another.
				unreached[name] = newState
			default:
				delete(unreached, name)
			}
		}
	}
	return nil
}

// checkStillThawing returns an error if the name of the freeze now shows a successor. An archive renames the freeze
// when it finds that a standby has taken over.
func (t *thaw) checkStillThawing(ctx context.Context) error {
	closedState, err := backup.FirstClosedState(ctx, t.cluster)
	if successor, replaced := protocol.Successor(closedState.GetName()); replaced {
		return backup.ReplacedError{Successor: successor}
	}
	return err
}
