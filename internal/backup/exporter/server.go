package exporter

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// Limits of a batch. Its last command may take it beyond batchBytesMax. Batches are small because the cost of WATCH is
// quadratic in the number of keys.
const (
	batchCommandsMax = 500
	batchBytesMax    = 4 << 20
)

// payloadBytesDefault is the largest argument that Redis takes, unless it is configured otherwise.
const payloadBytesDefault = 512 << 20

// server is a Redis that an export is filling. Each batch of commands also updates the mark: a key with the expected count
// of writes, which reveals whether another client has written to the server.
type server struct {
	*remote.Conn
	addr string
	// hasFieldExpiry is true if the server supports HPEXPIREAT.
	hasFieldExpiry bool
	// databases is the number of databases that both the server and Flotilla have.
	databases int
	// payloadBytesMax limits the payload of one key.
	payloadBytesMax int64

	// mark is the current mark, with the expected count of writes.
	mark mark
	// isWrite caches which commands are writes.
	isWrite map[string]bool
	// isFinishing is true once batches must no longer set the mark.
	isFinishing bool

	// mayEvict is true if the server evicts keys when its memory is full.
	mayEvict bool
	// evictedAtStart is how many keys the server had evicted when the export connected. All keys are sent after that.
	evictedAtStart int64

	batch []command
	bytes int64
}

// command changes the key that is its first argument.
type command struct {
	db   int
	args [][]byte
}

// connect connects to a server that is empty, or has an unfinished export of the cluster.
func connect(ctx context.Context, address remote.Server, cluster string) (*server, error) {
	conn, err := address.Dial(ctx)
	if err != nil {
		return nil, err
	}
	s := &server{Conn: conn, addr: address.Addr, mark: mark{cluster: cluster}, isWrite: make(map[string]bool)}
	if err := s.check(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return s, nil
}

func (s *server) check(ctx context.Context) error {
	info, err := s.Info(ctx)
	if err != nil {
		return err
	}
	major, _, _ := strings.Cut(info["redis_version"], ".")
	switch n, _ := strconv.Atoi(major); {
	case n < 7:
		return permanentErrorf("%s has version %q: want Redis 7.0 or later, or Valkey", s.addr, info["redis_version"])
	case info["role"] != "master" || info.Int("cluster_enabled") != 0:
		return permanentErrorf("%s is a replica, a Sentinel or a node of a Redis Cluster: want a single master", s.addr)
	}
	s.mark.runID = info["run_id"]
	s.mayEvict = info.Int("maxmemory") > 0 && info["maxmemory_policy"] != "noeviction"
	s.evictedAtStart = info.Int("evicted_keys")
	if err := s.checkKeys(ctx); err != nil {
		return err
	}
	probes := [][][]byte{words("HPEXPIREAT"), words("CONFIG", "GET", "proto-max-bulk-len", "client-query-buffer-limit")}
	for db := keyname.DatabaseCount - 1; db >= 0; db-- {
		probes = append(probes, words("SELECT", strconv.Itoa(db)))
	}
	replies, err := s.Pipeline(ctx, probes...)
	if err != nil {
		return err
	}
	for _, r := range replies {
		if err := s.notReadyError(r.Text); err != nil {
			return err
		}
	}
	s.hasFieldExpiry = strings.Contains(replies[0].Text, "wrong number of arguments")
	s.payloadBytesMax = payloadLimit(replies[1])
	for _, r := range replies[2:] {
		if !r.IsError() {
			s.databases++
		}
	}
	s.databases = max(s.databases, 1)
	return nil
}

// checkEvicted fails if the server has evicted keys of the export. Comparing key counts could miss an eviction,
// because a missing key might just have expired.
func (s *server) checkEvicted(stats remote.Info) error {
	if n := stats.Int("evicted_keys") - s.evictedAtStart; n > 0 {
		return permanentErrorf("%s has evicted %d of the exported keys: raise its maxmemory, set its maxmemory-policy to "+
			"noeviction, and export again", s.addr, n)
	}
	return nil
}

// payloadLimit returns the largest payload that a server's settings allow. Hosted servers may hide their settings.
func payloadLimit(settings reply.Reply) int64 {
	limits := make(map[string]int64)
	for i := 0; i+1 < len(settings.Elems); i += 2 {
		limits[string(settings.Elems[i].Data)], _ = strconv.ParseInt(string(settings.Elems[i+1].Data), 10, 64)
	}
	// The buffer must also have room for the rest of a batch.
	buffer := limits["client-query-buffer-limit"] / 2
	bulk := limits["proto-max-bulk-len"]
	return min(cmp.Or(bulk, payloadBytesDefault), cmp.Or(buffer, payloadBytesDefault), math.MaxInt64/readLimitFactor)
}

// keyCounts returns the key count of each non-empty database.
func keyCounts(info remote.Info) map[int]int64 {
	counts := make(map[int]int64)
	for name, value := range info {
		var db int
		var keys int64
		if n, _ := fmt.Sscanf(name+" "+value, "db%d keys=%d", &db, &keys); n == 2 && keys > 0 {
			counts[db] = keys
		}
	}
	return counts
}

func words(texts ...string) (args [][]byte) {
	for _, text := range texts {
		args = append(args, []byte(text))
	}
	return args
}

// reset deletes all keys and sets the mark. It avoids FLUSHALL, which would also delete a key that another client has
// just written. Instead it lists the keys, and flush checks for other writers before deleting them.
func (s *server) reset(ctx context.Context) error {
	for db := range s.databases {
		for cursor := ""; cursor != "0"; {
			replies, err := s.exchange(ctx, selectCommand(db), words("SCAN", cmp.Or(cursor, "0"), "COUNT", "100"))
			if err != nil {
				return err
			}
			page := replies[1].Elems
			if len(page) != 2 {
				return permanentErrorf("%s has an unknown reply to SCAN", s.addr)
			}
			cursor = string(page[0].Data)
			for _, key := range page[1].Elems {
				if err := s.queue(ctx, db, []byte("UNLINK"), key.Data); err != nil {
					return err
				}
			}
		}
	}
	// Make sure that the batch is not empty, so that flush sets the mark.
	if err := s.queue(ctx, 0, words("UNLINK", markKey)...); err != nil {
		return err
	}
	return s.flush(ctx)
}

func selectCommand(db int) [][]byte { return words("SELECT", strconv.Itoa(db)) }

// queue adds a single-key write to the batch, and flushes the batch if it is full. It retains the arguments.
func (s *server) queue(ctx context.Context, db int, args ...[]byte) error {
	s.batch = append(s.batch, command{db, args})
	for _, arg := range args {
		s.bytes += int64(len(arg))
	}
	if len(s.batch) < batchCommandsMax && s.bytes < min(batchBytesMax, s.payloadBytesMax/2) {
		return nil
	}
	return s.flush(ctx)
}

// watchedTries is how often a batch is tried with all its keys watched. A watched key or field that expires also
// aborts the transaction, and that may happen on every attempt. So one last attempt watches only the batch's last key,
// which is the mark.
const watchedTries = 5

// flush runs the batch as one transaction, unless another client has written to the server. Even with an empty batch,
// it detects such writes and a broken connection.
func (s *server) flush(ctx context.Context) error {
	batch := s.batch
	s.batch, s.bytes = nil, 0
	if len(batch) == 0 {
		return s.checkWrites(ctx)
	}
	nextMark := s.mark
	nextMark.writes += int64(len(batch))
	if !s.isFinishing {
		nextMark.writes++
		batch = append(batch, command{0, words("SET", markKey, nextMark.String())})
	}
	transaction := slices.Concat([][][]byte{words("MULTI")}, withSelects(batch), [][][]byte{words("EXEC")})
	for attempt := 0; attempt <= watchedTries; attempt++ {
		watched := batch
		if attempt == watchedTries {
			watched = batch[len(batch)-1:]
		}
		if err := s.checkWrites(ctx, withSelects(watchCommands(watched))...); err != nil {
			return err
		}
		replies, err := s.exchange(ctx, transaction...)
		if err != nil {
			return err
		}
		if results := replies[len(replies)-1].Elems; len(results) > 0 {
			s.mark = nextMark
			return s.firstError(transaction[1:], results)
		}
	}
	return s.writtenByOthers()
}

// watchCommands returns the commands that watch the keys of a batch.
func watchCommands(batch []command) (commands []command) {
	for i, c := range batch {
		if i == 0 || c.db != batch[i-1].db {
			commands = append(commands, command{c.db, words("WATCH")})
		}
		last := &commands[len(commands)-1]
		last.args = append(last.args, c.args[1])
	}
	return commands
}

// withSelects returns the commands with a SELECT before each change of database.
func withSelects(commands []command) (result [][][]byte) {
	for i, c := range commands {
		if i == 0 || c.db != commands[i-1].db {
			result = append(result, selectCommand(c.db))
		}
		result = append(result, c.args)
	}
	return result
}

// exchange runs commands in a pipeline. It fails if any of them does.
func (s *server) exchange(ctx context.Context, commands ...[][]byte) ([]reply.Reply, error) {
	replies, err := s.Pipeline(ctx, commands...)
	if err != nil {
		return nil, err
	}
	return replies, s.firstError(commands, replies)
}

// firstError returns the first error among the replies to commands.
func (s *server) firstError(commands [][][]byte, replies []reply.Reply) error {
	for i, r := range replies[:min(len(replies), len(commands))] {
		if err := s.notReadyError(r.Text); err != nil {
			return err
		}
		if r.IsError() {
			return permanentErrorf("%s refuses %.200q: %s", s.addr, commands[i][:min(2, len(commands[i]))], r.Text)
		}
	}
	return nil
}

// notReadyError returns an error if the text of a reply says that the server loads its data, or runs a long script.
func (s *server) notReadyError(text string) error {
	if code, _, _ := strings.Cut(text, " "); code == "LOADING" || code == "BUSY" {
		return fmt.Errorf("%s is not ready: %s", s.addr, text)
	}
	return nil
}
