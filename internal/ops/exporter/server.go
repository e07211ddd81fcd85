package exporter

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// markKey has the ID of the cluster while an export is not finished.
const markKey = "flotilla:export"

// failedMark replaces the ID if the server may have keys of others, so that no export empties it.
const failedMark = "failed"

// Limits of the commands that are sent together. One command may exceed the bytes.
const (
	pipelineCommandsMax = 1000
	pipelineBytesMax    = 4 << 20
)

// server is a Redis that is being filled.
type server struct {
	*remote.Conn
	addr        string
	timedFields bool // it has HPEXPIREAT
	databases   int  // that it has, as far as Flotilla has them too

	db       int // that is selected after the commands
	commands [][][]byte
	bytes    int
}

// connect connects to a server that is empty, or has an unfinished export of the cluster.
func connect(ctx context.Context, to remote.Server, cluster string) (*server, error) {
	conn, err := to.Dial(ctx)
	if err != nil {
		return nil, err
	}
	s := &server{Conn: conn, addr: to.Addr}
	if err := s.check(ctx, cluster); err != nil {
		conn.Close()
		return nil, err
	}
	return s, nil
}

func (s *server) check(ctx context.Context, cluster string) error {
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
	if _, err := s.checkKeys(ctx, cluster); err != nil {
		return err
	}
	probes := [][][]byte{words("HPEXPIREAT")}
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
	for _, r := range replies[1:] {
		if !r.IsError() {
			s.databases++
		}
	}
	s.databases = max(s.databases, 1)
	return nil
}

// checkKeys fails if the server has keys, but not the mark of the cluster. Database 0 must be selected.
func (s *server) checkKeys(ctx context.Context, cluster string) (marked bool, err error) {
	mark, err := s.Do(ctx, "MGET", markKey) // unlike GET it takes any type
	if err != nil {
		return false, err
	}
	if len(mark.Elems) == 1 && string(mark.Elems[0].Data) == cluster {
		return true, nil
	}
	info, err := s.Info(ctx)
	if err == nil && len(keysOf(info)) > 0 {
		err = lasting("%s has keys: an export needs an empty server", s.addr)
	}
	return false, err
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

// reset leaves a new connection's server with only the mark. It deletes keys only if the server has the mark now.
func (s *server) reset(ctx context.Context, cluster string) error {
	marked, err := s.checkKeys(ctx, cluster)
	if marked {
		err = s.queue(ctx, 0, words("FLUSHALL", "ASYNC"))
	}
	if err != nil {
		return err
	}
	return s.mark(ctx, cluster)
}

func (s *server) mark(ctx context.Context, value string) error {
	if err := s.queue(ctx, 0, words("SET", markKey, value)); err != nil {
		return err
	}
	return s.flush(ctx)
}

// queue sends a command for a database now or later. It keeps the arguments.
func (s *server) queue(ctx context.Context, db int, command [][]byte) error {
	if db != s.db {
		s.db, s.commands = db, append(s.commands, words("SELECT", strconv.Itoa(db)))
	}
	s.commands = append(s.commands, command)
	for _, arg := range command {
		s.bytes += len(arg)
	}
	if len(s.commands) < pipelineCommandsMax && s.bytes < pipelineBytesMax {
		return nil
	}
	return s.flush(ctx)
}

// flush returns when the server has carried out all commands. Even without any it notices a connection that has broken.
func (s *server) flush(ctx context.Context) error {
	commands := append(s.commands, words("PING"))
	s.commands, s.bytes = nil, 0
	replies, err := s.Pipeline(ctx, commands...)
	for i, r := range replies {
		if err := s.notReady(r.Text); err != nil {
			return err
		}
		if r.IsError() {
			return lasting("%s refuses %.200q: %s", s.addr, commands[i][:min(2, len(commands[i]))], r.Text)
		}
	}
	return err
}

// notReady returns an error if the text of a reply says that the server loads its data, or runs a long script.
func (s *server) notReady(text string) error {
	if code, _, _ := strings.Cut(text, " "); code == "LOADING" || code == "BUSY" {
		return fmt.Errorf("%s is not ready: %s", s.addr, text)
	}
	return nil
}
