package importer

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// Finish, the last step of a live import, makes each Redis master of the source refuse all writes, even in scripts. It
// does so by requiring more replicas than any master has. This file calls that setting the refusal.
//
// That works with any nonzero value of lagSetting, so each Finish stores a random token in that setting. A Finish
// relies on the refusal, or reverts it, only while the master still has the token of that Finish. Each cluster draws from
// its own range of tokens, so that it can tell its earlier attempts from the Finish of another cluster.
const (
	replicasSetting = "min-replicas-to-write"
	replicasNeeded  = "99"
	lagSetting      = "min-replicas-max-lag"
	// Tokens are between tokenMin and 2*tokenMin, which still fits the setting.
	tokenMin         = 1_000_000_000
	tokensPerCluster = 1_000_000
)

// firstTokenOf returns the start of a cluster's range of tokens.
func firstTokenOf(clusterID string) int {
	return tokenMin + int(crc32.ChecksumIEEE([]byte(clusterID))%(tokenMin/tokensPerCluster))*tokensPerCluster
}

// Rewrite says on which servers Finish runs CONFIG REWRITE, so that they refuse writes after a restart too.
type Rewrite int

// The values of Options.Rewrite.
const (
	// RewriteIfConfigured leaves out the servers without a configuration file, which can store the refusal nowhere.
	RewriteIfConfigured Rewrite = iota
	// RewriteAlways makes Finish fail if a master has no such file.
	RewriteAlways
	RewriteNever
)

func (r Rewrite) appliesTo(m *master) bool {
	return r == RewriteAlways || (r == RewriteIfConfigured && m.info["config_file"] != "")
}

// settings holds a master's original settings.
type settings struct {
	server        remote.Server
	replicas, lag string
	// token is the value of lagSetting that this process has set.
	token string
	// mayBeSaved is true if the master's configuration file may have the settings of this process.
	mayBeSaved bool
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
func (m *master) refuseWrites(ctx context.Context, firstToken int, oldSettings *[]settings) (err error) {
	const advice = "(or stop all programs that write, and use --source-stopped)"
	old := settings{server: m.server, token: strconv.Itoa(firstToken + rand.N(tokensPerCluster))}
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

// checkNoOtherFinish fails if a master has the settings of another cluster's Finish.
func checkNoOtherFinish(ctx context.Context, masters []*master, firstToken int) error {
	for _, m := range masters {
		// Errors are ignored, because refuseWrites reports them with advice.
		if replicas, _ := getSetting(ctx, m.conn, replicasSetting); replicas != replicasNeeded {
			continue
		}
		lag, _ := getSetting(ctx, m.conn, lagSetting)
		if token, _ := strconv.Atoi(lag); token < firstToken || token >= firstToken+tokensPerCluster {
			return fmt.Errorf("%s already refuses writes, probably because of flotilla import finish for another cluster. "+
				"If your programs write there, this cluster lacks those writes", m.server.Addr)
		}
	}
	return nil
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
		replicas = appendNew(replicas, m.replicas(), serversMax)
	}
	refuse := func(ctx context.Context, replica *master) error {
		if !slices.ContainsFunc(masters, func(m *master) bool { return replica.hasHistory(m.replicationID()) }) {
			return errors.New("the server at this address has other data")
		}
		_, err := replica.conn.Do(ctx, "CONFIG", "SET", replicasSetting, replicasNeeded, lagSetting, strconv.Itoa(tokenMin))
		if err == nil && im.options.Rewrite.appliesTo(replica) {
			_, err = replica.conn.Do(ctx, "CONFIG", "REWRITE")
		}
		return err
	}
	for _, replica := range visitServers(ctx, masters[0].server, replicas, replicaTimeout, refuse) {
		if replica.err != nil {
			im.note("WARNING: the replica %s may take writes if it is promoted, so shut it down: %v", replica.addr, replica.err)
		} else {
			im.note("The replica %s will refuse writes if it is promoted", replica.addr)
		}
	}
}

// saveRefusal makes a master refuse writes after a restart too, as far as Options.Rewrite demands that. mayBeSaved is
// false if its configuration file is certainly unchanged.
func (im *Import) saveRefusal(ctx context.Context, m *master) (mayBeSaved bool, err error) {
	if !im.options.Rewrite.appliesTo(m) {
		im.hasUnsavedRefusal = true
		return false, nil
	}
	if _, err = m.conn.Do(ctx, "CONFIG", "REWRITE"); err != nil {
		return !errors.As(err, new(*remote.Error)), fmt.Errorf("%s would take writes again after a restart, because CONFIG REWRITE "+
			"has failed (%w). Allow that command, or add --no-rewrite-config and make sure that the server does not restart", m.server.Addr, err)
	}
	return true, nil
}

// HasSavedRefusal reports whether a successful Finish has made all masters refuse writes after a restart too.
func (im *Import) HasSavedRefusal() bool { return !im.hasUnsavedRefusal }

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
		if err == nil && s.mayBeSaved {
			_, err = conn.Do(ctx, "CONFIG", "REWRITE")
		}
	}
	switch {
	case err != nil && s.mayBeSaved:
		return fmt.Errorf("%s may refuse writes, now or after a restart (%w): run CONFIG SET %s %s %s %s and CONFIG REWRITE there",
			s.server.Addr, err, replicasSetting, s.replicas, lagSetting, s.lag)
	case err != nil:
		return fmt.Errorf("%s may still refuse writes (%w): run CONFIG SET %s %s %s %s there",
			s.server.Addr, err, replicasSetting, s.replicas, lagSetting, s.lag)
	case token != s.token && token != s.lag:
		return fmt.Errorf("%s is left as it is, because another command has changed its settings", s.server.Addr)
	case s.replicas == replicasNeeded:
		return fmt.Errorf("%s refuses writes since an earlier attempt: CONFIG SET %s 0 %s 10 and CONFIG REWRITE end that",
			s.server.Addr, replicasSetting, lagSetting)
	}
	return nil
}
