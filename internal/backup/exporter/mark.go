package exporter

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// markKey is the key in database 0 that has the mark while an export is not finished.
const markKey = "flotilla:export"

// mark is a value that an export stores in the destination Redis, to prove that all keys there are its own and may be
// replaced. Redis counts the commands that it runs, and each batch of the export stores the expected count of writes in the
// mark. If the counts match, no other client has written.
type mark struct {
	cluster string
	// runID is the server's run_id. It is included because a restart resets the counts.
	runID  string
	writes int64
}

// String returns the value of markKey.
func (m mark) String() string { return fmt.Sprint(m.cluster, " ", m.runID, " ", m.writes) }

// checkKeys fails unless the server is empty, or has only keys of an export of the cluster. Database 0 must be selected.
func (s *server) checkKeys(ctx context.Context) (err error) {
	// Count first, so that the next count reveals any write made during this check.
	if s.mark.writes, err = s.countWrites(ctx); err != nil {
		return err
	}
	// Unlike GET, MGET does not fail on a key of another type.
	values, err := s.Do(ctx, "MGET", markKey)
	if err != nil {
		return err
	}
	if len(values.Elems) == 1 && strings.HasPrefix(string(values.Elems[0].Data), s.mark.cluster+" ") {
		if string(values.Elems[0].Data) != s.mark.String() {
			return s.writtenByOthers()
		}
		return nil
	}
	info, err := s.Info(ctx)
	if err == nil && len(keyCounts(info)) > 0 {
		err = permanentErrorf("%s has keys: an export needs an empty server", s.addr)
	}
	return err
}

// checkWrites runs the given commands, and then returns an error if another client has written to the server.
func (s *server) checkWrites(ctx context.Context, commands ...[][]byte) error {
	writes, err := s.countWrites(ctx, commands...)
	if err == nil && writes != s.mark.writes {
		return s.writtenByOthers()
	}
	return err
}

func (s *server) writtenByOthers() error {
	return permanentErrorf("another client has written to %s since the export began, or the server has restarted or failed "+
		"over, or its statistics were reset. The export deletes no keys that may belong to others: stop all "+
		"other writers, save what you need, empty the server with FLUSHALL, and export again", s.addr)
}

// countWrites runs the given commands, and returns the server's total count of write commands, including those in
// scripts. It fails if the server has evicted keys.
func (s *server) countWrites(ctx context.Context, commands ...[][]byte) (writes int64, err error) {
	replies, err := s.exchange(ctx, append(commands, words("INFO", "commandstats", "stats"))...)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(replies[len(commands)].Data)) {
		name, counts, _ := strings.Cut(strings.TrimPrefix(line, "cmdstat_"), ":")
		if name == "evicted_keys" {
			if err := s.checkEvicted(remote.Info{name: strings.TrimSpace(counts)}); err != nil {
				return 0, err
			}
		}
		var calls int64
		if n, _ := fmt.Sscanf(counts, "calls=%d", &calls); n == 0 {
			continue
		}
		if _, known := s.isWrite[name]; !known {
			commandInfo, err := s.exchange(ctx, words("COMMAND", "INFO", name))
			if err != nil {
				return 0, err
			}
			s.isWrite[name] = slices.ContainsFunc(commandInfo[0].Elems, hasWriteFlag)
		}
		if s.isWrite[name] {
			writes += calls
		}
	}
	return writes, nil
}

// hasWriteFlag reports whether an entry of COMMAND INFO has the "write" flag.
func hasWriteFlag(command reply.Reply) bool {
	const flagsIndex = 2
	return len(command.Elems) > flagsIndex &&
		slices.ContainsFunc(command.Elems[flagsIndex].Elems, func(flag reply.Reply) bool { return flag.Text == "write" })
}
