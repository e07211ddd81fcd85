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

// Limits of the commands that are sent together. One command may exceed the bytes. The time that WATCH takes grows with
// the square of the keys.
const (
	batchCommandsMax = 500
	batchBytesMax    = 4 << 20
)

// payloadBytesDefault is the largest argument that Redis takes, unless it is configured otherwise.
const payloadBytesDefault = 512 << 20

// server is a Redis that is being filled.
type server struct {
	*remote.Conn
	addr            string
	timedFields     bool  // it has HPEXPIREAT
	databases       int   // that it has, as far as Flotilla has them too
	payloadBytesMax int64 // of one key

	mark     mark            // that it has, or gets
	isWrite  map[string]bool // for the commands that it has run
	finishes bool            // batches set no mark any more

	// mayEvict is true if the server evicts keys when its memory is full.
	mayEvict bool
	// evicted is how many keys it had evicted when the export connected. All keys are sent after that.
	evicted int64

	batch []command
	bytes int64
}

// command changes the key that is its first argument.
type command struct {
	db   int
	args [][]byte
}

// connect connects to a server that is empty, or has an unfinished export of the cluster.
func connect(ctx context.Context, to remote.Server, cluster string) (*server, error) {
	conn, err := to.Dial(ctx)
	if err != nil {
		return nil, err
	}
	s := &server{Conn: conn, addr: to.Addr, mark: mark{cluster: cluster}, isWrite: make(map[string]bool)}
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
		return lasting("%s has version %q: want Redis 7.0 or later, or Valkey", s.addr, info["redis_version"])
	case info["role"] != "master" || info.Int("cluster_enabled") != 0:
		return lasting("%s is a replica, a Sentinel or a node of a Redis Cluster: want a single master", s.addr)
	}
	s.mark.run = info["run_id"]
	s.mayEvict = info.Int("maxmemory") > 0 && info["maxmemory_policy"] != "noeviction"
	s.evicted = info.Int("evicted_keys")
	if err := s.checkKeys(ctx); err != nil {
		return err
	}
	probes := [][][]byte{words("HPEXPIREAT"), words("CONFIG", "GET", "proto-max-bulk-len", "client-query-buffer-limit")}
	for db := keyname.Databases - 1; db >= 0; db-- {
		probes = append(probes, words("SELECT", strconv.Itoa(db)))
	}
	replies, err := s.Pipeline(ctx, probes...)
	if err != nil {
		return err
	}
	for _, r := range replies {
		if err := s.notReady(r.Text); err != nil {
			return err
		}
	}
	s.timedFields = strings.Contains(replies[0].Text, "wrong number of arguments")
	s.payloadBytesMax = payloadLimit(replies[1])
	for _, r := range replies[2:] {
		if !r.IsError() {
			s.databases++
		}
	}
	s.databases = max(s.databases, 1)
	return nil
}

// checkEvicted fails if the server has evicted keys of the export. The number of keys need not show that, because keys
// and fields that expire make it inexact.
func (s *server) checkEvicted(stats remote.Info) error {
	if n := stats.Int("evicted_keys") - s.evicted; n > 0 {
		return lasting("%s has evicted %d of the exported keys: raise its maxmemory, set its maxmemory-policy to "+
			"noeviction, and export again", s.addr, n)
	}
	return nil
}

// payloadLimit returns the largest payload that the settings of a server allow. Hosted ones may not tell them.
func payloadLimit(settings reply.Reply) int64 {
	limits := make(map[string]int64)
	for i := 0; i+1 < len(settings.Elems); i += 2 {
		limits[string(settings.Elems[i].Data)], _ = strconv.ParseInt(string(settings.Elems[i+1].Data), 10, 64)
	}
	// The buffer must also have room for the rest of a batch.
	bulk, buffer := limits["proto-max-bulk-len"], limits["client-query-buffer-limit"]/2
	return min(cmp.Or(bulk, payloadBytesDefault), cmp.Or(buffer, payloadBytesDefault), math.MaxInt64/readPerPayload)
}

// keysOf returns how many keys the databases have that are not empty.
func keysOf(info remote.Info) map[int]int64 {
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

// reset leaves the server with only the mark. FLUSHALL would also delete a key that another client has written just
// now. So it lists the keys, and flush checks afterwards that nobody else has written.
func (s *server) reset(ctx context.Context) error {
	for db := range s.databases {
		for cursor := ""; cursor != "0"; {
			replies, err := s.exchange(ctx, selects(db), words("SCAN", cmp.Or(cursor, "0"), "COUNT", "100"))
			if err != nil {
				return err
			}
			page := replies[1].Elems
			if len(page) != 2 {
				return lasting("%s has an unknown reply to SCAN", s.addr)
			}
			cursor = string(page[0].Data)
			for _, key := range page[1].Elems {
				if err := s.queue(ctx, db, []byte("UNLINK"), key.Data); err != nil {
					return err
				}
			}
		}
	}
	if err := s.queue(ctx, 0, words("UNLINK", markKey)...); err != nil { // so that there is a batch, which sets it
		return err
	}
	return s.flush(ctx)
}

func selects(db int) [][]byte { return words("SELECT", strconv.Itoa(db)) }

// queue sends a command that changes one key, now or later. It keeps the arguments.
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

// watchedTries is how often a batch is tried with all its keys watched. Keys and fields that expire abort it too, and
// may do so all the time. So a last try watches only the mark.
const watchedTries = 5

// flush carries out the batch as one transaction, unless others have written to the server. Even without commands it
// notices that, and a connection that has broken.
func (s *server) flush(ctx context.Context) error {
	batch := s.batch
	s.batch, s.bytes = nil, 0
	if len(batch) == 0 {
		return s.checkWrites(ctx)
	}
	after := s.mark
	if after.writes += int64(len(batch)); !s.finishes {
		after.writes++
		batch = append(batch, command{0, words("SET", markKey, after.String())})
	}
	transaction := slices.Concat([][][]byte{words("MULTI")}, withSelects(batch), [][][]byte{words("EXEC")})
	for try := 0; try <= watchedTries; try++ {
		watched := batch
		if try == watchedTries {
			watched = batch[len(batch)-1:]
		}
		if err := s.checkWrites(ctx, withSelects(watches(watched))...); err != nil {
			return err
		}
		replies, err := s.exchange(ctx, transaction...)
		if err != nil {
			return err
		}
		if results := replies[len(replies)-1].Elems; len(results) > 0 {
			s.mark = after
			return s.refusal(transaction[1:], results)
		}
	}
	return s.writtenByOthers()
}

// watches returns the commands that watch the keys of a batch.
func watches(batch []command) (all []command) {
	for i, c := range batch {
		if i == 0 || c.db != batch[i-1].db {
			all = append(all, command{c.db, words("WATCH")})
		}
		last := &all[len(all)-1]
		last.args = append(last.args, c.args[1])
	}
	return all
}

// withSelects returns commands, each behind the SELECT that it needs.
func withSelects(commands []command) (all [][][]byte) {
	for i, c := range commands {
		if i == 0 || c.db != commands[i-1].db {
			all = append(all, selects(c.db))
		}
		all = append(all, c.args)
	}
	return all
}

// exchange runs commands together. It fails if one of them does.
func (s *server) exchange(ctx context.Context, commands ...[][]byte) ([]reply.Reply, error) {
	replies, err := s.Pipeline(ctx, commands...)
	if err != nil {
		return nil, err
	}
	return replies, s.refusal(commands, replies)
}

// refusal returns the first error among the replies to commands.
func (s *server) refusal(commands [][][]byte, replies []reply.Reply) error {
	for i, r := range replies[:min(len(replies), len(commands))] {
		if err := s.notReady(r.Text); err != nil {
			return err
		}
		if r.IsError() {
			return lasting("%s refuses %.200q: %s", s.addr, commands[i][:min(2, len(commands[i]))], r.Text)
		}
	}
	return nil
}

// notReady returns an error if the text of a reply says that the server loads its data, or runs a long script.
func (s *server) notReady(text string) error {
	if code, _, _ := strings.Cut(text, " "); code == "LOADING" || code == "BUSY" {
		return fmt.Errorf("%s is not ready: %s", s.addr, text)
	}
	return nil
}
