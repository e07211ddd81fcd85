package importer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

const (
	lagMax    = time.Second        // with more, Finish refuses
	pauseMax  = 10 * time.Second   // for which the source refuses writes before Finish gives up
	quietTime = 2 * requestTimeout // without progress, after which a stopped source counts as applied
	pollEvery = 5 * time.Millisecond
)

// The settings with which a master refuses all writes, also in scripts. The first has no effect if the second is 0.
const (
	replicasSetting = "min-replicas-to-write"
	replicasNeeded  = "99"
	lagSetting      = "min-replicas-max-lag"
	lagDefault      = "10"
)

// Finish switches over from a source to the cluster, while Live runs in another process. With sourceStopped it changes
// nothing at the source, which need not answer.
func (im *Import) Finish(ctx context.Context, source remote.Server, sourceStopped bool) (err error) {
	if im.target, err = backup.FindImport(ctx, im.o.Nodes, Name); err != nil {
		return err
	}
	if im.target == nil {
		return errors.New("no import is under way in this cluster")
	}
	positions, err := im.readPositions(ctx)
	switch {
	case err != nil:
		return err
	case im.target.Complete || positions[0].sealed:
		if err := im.open(ctx); err != nil || sourceStopped {
			return err
		}
		if err := checkRefusal(ctx, source); err != nil {
			return fmt.Errorf("the cluster is open, but may lack the latest writes of the source: %w", err)
		}
		return nil
	case positions[0].copying():
		return errNoCopy
	}
	masters, err := dialMasters(ctx, source)
	defer hangUp(masters)
	if err == nil {
		err = checkMasters(masters, positions)
	}
	switch {
	case err == nil && !sourceStopped:
		return im.switchOver(ctx, masters)
	case err == nil:
		err = im.await(ctx, masters, pauseMax)
	case sourceStopped && ctx.Err() == nil && !errors.As(err, new(*remote.Error)):
		im.note("Cannot ask the source for its last write: %v", err)
		err = im.awaitQuiet(ctx, positions)
	}
	if err != nil {
		return fmt.Errorf("%w. Nothing was changed", err)
	}
	if err := im.seal(ctx); err != nil {
		return err
	}
	return im.open(ctx)
}

// checkRefusal fails unless all masters still refuse writes, as an earlier Finish has left them.
func checkRefusal(ctx context.Context, source remote.Server) error {
	masters, err := dialMasters(ctx, source)
	defer hangUp(masters)
	for _, m := range masters {
		r, err := m.conn.Do(ctx, "CONFIG", "GET", replicasSetting)
		if err != nil {
			return err
		}
		if len(r.Elems) != 2 || string(r.Elems[1].Data) != replicasNeeded {
			return fmt.Errorf("%s takes writes", m.server.Addr)
		}
	}
	return err
}

// checkMasters fails if the positions are those of other servers.
func checkMasters(masters []*master, positions []position) error {
	err := checkLayout(masters, positions)
	for i := 0; i < len(masters) && err == nil; i++ {
		m, p := masters[i], positions[i]
		lacks := p.ID != m.id() && p.Offset >= m.info.Int("second_repl_offset")
		if !m.knows(p.ID) || lacks && m.mayReplace(p) != nil {
			err = fmt.Errorf("%s has not got the history that is being imported", m.server.Addr)
		}
	}
	return err
}

// switchOver stops the writes at the source, and opens the cluster when it has them all.
func (im *Import) switchOver(ctx context.Context, masters []*master) error {
	if err := im.await(ctx, masters, lagMax); err != nil {
		return fmt.Errorf("%w. Nothing was changed", err)
	}
	var undo []settings
	var err error
	for i := 0; i < len(masters) && err == nil; i++ {
		err = masters[i].refuseWrites(ctx, &undo)
	}
	if err == nil {
		err = im.await(ctx, masters, pauseMax)
	}
	if err != nil {
		return im.putBack(ctx, undo, err)
	}
	switch err := im.seal(ctx); {
	case errors.Is(err, errNoCopy), errors.Is(err, errEnded):
		return im.putBack(ctx, undo, err)
	case err != nil: // the seal may be there, so the source must not take writes again
		return fmt.Errorf("the source refuses writes, and the cluster may not be open; run the command again: %w", err)
	}
	if err := im.open(ctx); err != nil {
		return fmt.Errorf("the source refuses writes, and %w", err)
	}
	for _, m := range masters {
		for _, kind := range []string{"normal", "pubsub"} {
			if _, err := m.conn.Do(ctx, "CLIENT", "KILL", "TYPE", kind); err != nil {
				im.note("The source keeps its %s clients: %v", kind, err)
			}
		}
	}
	return nil
}

// settings are those that a master had.
type settings struct {
	server        remote.Server
	replicas, lag string
}

// refuseWrites makes a master refuse writes. Before it changes anything, it adds the settings to undo.
func (m *master) refuseWrites(ctx context.Context, undo *[]settings) error {
	old := settings{server: m.server}
	for name, value := range map[string]*string{replicasSetting: &old.replicas, lagSetting: &old.lag} {
		r, err := m.conn.Do(ctx, "CONFIG", "GET", name)
		if err == nil && len(r.Elems) != 2 {
			err = fmt.Errorf("%s has no setting %s", m.server.Addr, name)
		}
		if err != nil {
			return fmt.Errorf("%w (or stop all programs that write, and use --source-stopped)", err)
		}
		*value = string(r.Elems[1].Data)
	}
	*undo = append(*undo, old)
	_, err := m.conn.Do(ctx, "CONFIG", "SET", replicasSetting, replicasNeeded, lagSetting, lagDefault)
	if errors.As(err, new(*remote.Error)) { // it has changed nothing
		*undo = (*undo)[:len(*undo)-1]
		return fmt.Errorf("%w (or stop all programs that write, and use --source-stopped)", err)
	}
	return err
}

// hasEnded reports whether the cluster is open, or is going to be.
func (im *Import) hasEnded(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	p, err := im.readPosition(ctx, 0) // first, because it is deleted only after the mark
	if err != nil || p.version != 0 {
		return p.sealed, err
	}
	now, err := backup.FindImport(ctx, im.o.Nodes, Name)
	return err == nil && (now == nil || now.Complete), err
}

// putBack restores the settings of masters after a failure, also if that was an interrupt. It does not if another
// Finish may have switched over.
func (im *Import) putBack(ctx context.Context, undo []settings, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
	defer cancel()
	if ended, err := im.hasEnded(ctx); ended && len(undo) > 0 {
		return fmt.Errorf("the import was finished or abandoned by another command, and the source refuses writes. "+
			"If it was abandoned, run CONFIG SET %s %s at each master", replicasSetting, undo[0].replicas)
	} else if err != nil {
		im.note("Cannot ask the cluster whether another command has finished the import: %v", err)
	}
	left := ""
	for _, s := range undo {
		conn, err := s.server.Dial(ctx)
		if err == nil {
			_, err = conn.Do(ctx, "CONFIG", "SET", replicasSetting, s.replicas, lagSetting, s.lag)
			conn.Close()
		}
		if err != nil {
			left += fmt.Sprintf(". %s may still refuse writes (%v): run CONFIG SET %s %s there",
				s.server.Addr, err, replicasSetting, s.replicas)
		} else if s.replicas == replicasNeeded {
			left += fmt.Sprintf(". %s refuses writes since an earlier attempt: CONFIG SET %s 0 ends that",
				s.server.Addr, replicasSetting)
		}
	}
	if left == "" {
		left = ". The source has its earlier settings, and the import goes on"
	}
	return fmt.Errorf("%w%s", cause, left)
}

// await waits until the cluster has all that the masters have now.
func (im *Import) await(ctx context.Context, masters []*master, limit time.Duration) error {
	for _, m := range masters {
		if err := m.ask(ctx, "replication"); err != nil {
			return err
		}
		if err := m.checkRole(ctx); err != nil {
			return err
		}
	}
	began := time.Now()
	for i := 0; i < len(masters); {
		late := time.Since(began) > limit // before reading, which may take long
		p, err := im.readPosition(ctx, i)
		switch m := masters[i]; {
		case err != nil:
			return err
		case p.ID == m.id() && p.Offset >= m.at.offset:
			i++
		case late:
			return fmt.Errorf("the cluster is more than %v behind %s: see whether flotilla import runs, and try again "+
				"when its lag is low", limit, m.server.Addr)
		default:
			if err := tick.Sleep(ctx, pollEvery); err != nil {
				return err
			}
		}
	}
	return nil
}

// awaitQuiet makes sure that no importer still applies what it has received, and says what the cluster has then. If one
// had received more, that may be the only copy. So it counts as dead only when it would have given up.
func (im *Import) awaitQuiet(ctx context.Context, before []position) error {
	quiet := quietTime
	if slices.ContainsFunc(before, func(p position) bool { return p.More }) {
		quiet += outageMax
	}
	im.note("Waiting %v to see whether flotilla import still applies commands", quiet)
	for began, late := time.Now(), false; !late; {
		if err := tick.Sleep(ctx, lookEvery); err != nil {
			return err
		}
		late = time.Since(began) >= quiet // before reading, which may take long
		now, err := im.readPositions(ctx)
		if err != nil {
			return err
		}
		if !slices.Equal(before, now) {
			return errors.New("flotilla import still applies commands: stop the source, and try again later")
		}
	}
	for _, p := range before {
		im.note("The cluster has the writes up to offset %d, which are at least those until %s", p.Offset,
			backup.TimeText(p.Time))
		if p.More {
			im.note("It lacks later writes that flotilla import had received, but has not applied")
		}
		if p.Torn {
			im.note("It has only a part of the last transaction")
		}
	}
	return nil
}
