package importer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// Finish makes a master refuse all writes, even in scripts, by requiring more replicas than any master has.
//
// That works with any nonzero value of lagSetting, so each Finish stores a random token in that setting. A Finish
// relies on the refusal, or reverts it, only while the master still has the token of that Finish.
const (
	replicasSetting = "min-replicas-to-write"
	replicasNeeded  = "99"
	lagSetting      = "min-replicas-max-lag"
	// Tokens are between tokenMin and 2*tokenMin, which still fits the setting.
	tokenMin = 1_000_000_000
)

// settings holds a master's original settings.
type settings struct {
	server        remote.Server
	replicas, lag string
	// token is the value of lagSetting that this process has set.
	token string
}

func getSetting(ctx context.Context, conn *remote.Conn, name string) (string, error) {
	r, err := conn.Do(ctx, "CONFIG", "GET", name)
	switch {
	case err != nil:
		return "", err
	case len(r.Elems) != 2:
		return "", fmt.Errorf("the source has no setting %s", name)
	}
	return string(r.Elems[1].Data), nil
}

// refuseWrites makes a master refuse writes. Before it changes anything, it appends the master's original settings to
// oldSettings.
func (m *master) refuseWrites(ctx context.Context, oldSettings *[]settings) (err error) {
	const advice = "(or stop all programs that write, and use --source-stopped)"
	old := settings{server: m.server, token: strconv.Itoa(tokenMin + rand.N(tokenMin))}
	if old.lag, err = getSetting(ctx, m.conn, lagSetting); err == nil {
		old.replicas, err = getSetting(ctx, m.conn, replicasSetting)
	}
	if err != nil {
		return fmt.Errorf("%w %s", err, advice)
	}
	*oldSettings = append(*oldSettings, old)
	_, err = m.conn.Do(ctx, "CONFIG", "SET", replicasSetting, replicasNeeded, lagSetting, old.token)
	if errors.As(err, new(*remote.Error)) {
		// The server has refused, so there is nothing to undo.
		*oldSettings = (*oldSettings)[:len(*oldSettings)-1]
		return fmt.Errorf("%w %s", err, advice)
	}
	return err
}

// warnOfEarlierFinish warns if a master already has the settings of a Finish, which may have been for another cluster.
func (im *Import) warnOfEarlierFinish(ctx context.Context, masters []*master) {
	for _, m := range masters {
		// Errors are ignored, because CONFIG may be forbidden.
		if replicas, _ := getSetting(ctx, m.conn, replicasSetting); replicas == replicasNeeded {
			im.note("WARNING: %s already refuses writes because of another flotilla import finish. If that was for "+
				"another cluster, your programs may be writing there, and this cluster lacks those writes", m.server.Addr)
			return
		}
	}
}

// checkRefusals fails if one of the masters takes writes.
func checkRefusals(ctx context.Context, masters []*master) error {
	for _, m := range masters {
		replicas, err := getSetting(ctx, m.conn, replicasSetting)
		if err != nil {
			return err
		}
		if replicas != replicasNeeded {
			return fmt.Errorf("%s takes writes", m.server.Addr)
		}
	}
	return nil
}

// extendRefusal applies the settings that refuse writes to the masters' replicas too, so that the source still refuses
// writes after a failover. The settings have no effect on a replica until it is promoted.
func (im *Import) extendRefusal(ctx context.Context, masters []*master) {
	var replicas []string
	for _, m := range masters {
		replicas = appendNew(replicas, m.replicas(), surveyedMax)
	}
	refuse := func(ctx context.Context, replica *master) error {
		if !slices.ContainsFunc(masters, func(m *master) bool { return replica.hasHistory(m.replicationID()) }) {
			return errors.New("the server at this address has other data")
		}
		_, err := replica.conn.Do(ctx, "CONFIG", "SET", replicasSetting, replicasNeeded, lagSetting, strconv.Itoa(tokenMin))
		if err == nil && im.options.RewriteConfig {
			im.rewriteConfig(ctx, replica)
		}
		return err
	}
	for _, replica := range visitServers(ctx, masters[0].server, replicas, replicaTimeout, refuse) {
		if replica.err != nil {
			im.note("WARNING: the replica %s will take writes if it is promoted, so shut it down: %v", replica.addr, replica.err)
		} else {
			im.note("The replica %s will refuse writes if it is promoted", replica.addr)
		}
	}
}

// saveRefusal makes the masters refuse writes after a restart too, if Options.RewriteConfig is set. Otherwise it only
// prints advice: other tools may own the configuration files, and a source that returns to service after a rehearsal
// would refuse writes after its next restart.
func (im *Import) saveRefusal(ctx context.Context, masters []*master) {
	savedCount := 0
	for _, m := range masters {
		switch {
		case im.options.RewriteConfig:
			if im.rewriteConfig(ctx, m) {
				savedCount++
			}
		case m.info["config_file"] != "":
			im.note("To make %s refuse writes after a restart too, run CONFIG REWRITE there", m.server.Addr)
		}
	}
	im.savedRefusal = savedCount == len(masters)
}

// HasSavedRefusal reports whether Finish has made all masters refuse writes after a restart too.
func (im *Import) HasSavedRefusal() bool { return im.savedRefusal }

// rewriteConfig has a server save its settings, and reports whether it did.
func (im *Import) rewriteConfig(ctx context.Context, m *master) bool {
	_, err := m.conn.Do(ctx, "CONFIG", "REWRITE")
	if err != nil {
		im.note("WARNING: %s will stop refusing writes if it restarts: %v", m.server.Addr, err)
	}
	return err == nil
}

// checkUnchanged fails unless the master still has the settings of this process. Otherwise it may have taken writes.
func (s *settings) checkUnchanged(ctx context.Context, conn *remote.Conn) error {
	for name, want := range map[string]string{replicasSetting: replicasNeeded, lagSetting: s.token} {
		value, err := getSetting(ctx, conn, name)
		if err != nil {
			return err
		}
		if value != want {
			return fmt.Errorf("another command has changed %s at %s", name, s.server.Addr)
		}
	}
	return nil
}

// restore gives the master its settings back, unless another Finish has taken over. An error says why the master may
// still refuse writes.
func (s *settings) restore(ctx context.Context) error {
	token := ""
	conn, err := s.server.Dial(ctx)
	if err == nil {
		defer conn.Close()
		token, err = getSetting(ctx, conn, lagSetting)
	}
	if err == nil && token == s.token {
		_, err = conn.Do(ctx, "CONFIG", "SET", replicasSetting, s.replicas, lagSetting, s.lag)
	}
	switch {
	case err != nil:
		return fmt.Errorf("%s may still refuse writes (%w): run CONFIG SET %s %s %s %s there",
			s.server.Addr, err, replicasSetting, s.replicas, lagSetting, s.lag)
	case token != s.token && token != s.lag:
		return fmt.Errorf("%s is left as it is, because another command has changed its settings", s.server.Addr)
	case s.replicas == replicasNeeded:
		return fmt.Errorf("%s refuses writes since an earlier attempt: CONFIG SET %s 0 %s 10 ends that",
			s.server.Addr, replicasSetting, lagSetting)
	}
	return nil
}
