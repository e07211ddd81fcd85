package exporter

import (
	"bytes"
	"context"
	"errors"
	"net"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

func startAndConnect(t *testing.T) (*redistest.Server, *server) {
	redis := redistest.Start(t)
	s, err := connect(t.Context(), remote.Server{Addr: redis.Addr}, "c")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return redis, s
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// set writes a key through the exporter's connection.
func set(t *testing.T, s *server, db int, key string) error {
	must(t, s.queue(t.Context(), db, words("SET", key, "exported")...))
	return s.flush(t.Context())
}

// TestAnExportDeletesItsOwnKeys checks that a reset deletes the keys of an earlier export, even if other
// clients have read them.
func TestAnExportDeletesItsOwnKeys(t *testing.T) {
	redis, s := startAndConnect(t)
	must(t, s.reset(t.Context()))
	for i := range 2 * batchCommandsMax {
		must(t, s.queue(t.Context(), i%3, words("SET", strconv.Itoa(i), "exported")...))
	}
	redis.Do(t, "GET", "0")
	redis.Do(t, "EVAL", "return redis.call('GET', '0')", "0")
	secondExport, err := connect(t.Context(), remote.Server{Addr: redis.Addr}, "c")
	must(t, err)
	defer secondExport.Close()
	must(t, secondExport.reset(t.Context()))
	if info := redis.Do(t, "INFO", "keyspace"); strings.Count(info, "keys=") != 1 || !strings.Contains(info, "keys=1,") {
		t.Errorf("want only the mark: %s", info)
	}
	if set(t, s, 0, "late") == nil || set(t, secondExport, 0, "later") != nil {
		t.Error("want the first export to fail, and the second to continue")
	}
}

// TestAnExportDeletesNoKeysOfOthers checks that neither the running export nor a later one touches a server
// that another client has written to.
func TestAnExportDeletesNoKeysOfOthers(t *testing.T) {
	for _, write := range [][]string{
		{"SET", "other", "theirs"},
		{"SET", "own", "theirs"},
		{"EVAL", "return redis.call('SET', 'own', 'theirs')", "0"},
	} {
		redis, s := startAndConnect(t)
		must(t, set(t, s, 0, "own"))
		redis.Do(t, write...)
		_, connectErr := connect(t.Context(), remote.Server{Addr: redis.Addr}, "c")
		for _, err := range []error{connectErr, set(t, s, 0, "own"), s.reset(t.Context())} {
			if !errors.As(err, new(permanentError)) || !strings.Contains(err.Error(), "another client has written") {
				t.Errorf("after %q by another client, got %v, want a permanent error about that client", write, err)
			}
		}
		if values := redis.Do(t, "MGET", "own", "other"); !strings.Contains(values, "theirs") {
			t.Errorf("after %q by another client, the server has %q, want that client's value", write, values)
		}
	}
}

// hookedConn calls a function before each write.
type hookedConn struct {
	net.Conn
	beforeWrite func([]byte)
}

func (c hookedConn) Write(p []byte) (int, error) {
	c.beforeWrite(p)
	return c.Conn.Write(p)
}

// TestAKeyThatIsWrittenJustBeforeABatchStays writes a key after the export has checked for foreign writes, but
// before its batch. The batch must not overwrite the key.
func TestAKeyThatIsWrittenJustBeforeABatchStays(t *testing.T) {
	redis := redistest.Start(t)
	dial := func(_ context.Context, network, addr string) (net.Conn, error) {
		conn, err := net.Dial(network, addr)
		return hookedConn{conn, func(p []byte) {
			if bytes.Contains(p, []byte("MULTI")) {
				redis.Do(t, "SET", "key", "theirs")
			}
		}}, err
	}
	s, err := connect(t.Context(), remote.Server{Addr: redis.Addr, Connect: dial}, "c")
	must(t, err)
	defer s.Close()
	if err := set(t, s, 0, "key"); err == nil || !strings.Contains(redis.Do(t, "GET", "key"), "theirs") {
		t.Errorf("the key is %q and the batch returned %v, want the other client's value and an error", redis.Do(t, "GET", "key"), err)
	}
}

// TestAServerThatIsNotReadyIsWaitedFor checks that LOADING and BUSY are temporary errors, and that others are
// permanent.
func TestAServerThatIsNotReadyIsWaitedFor(t *testing.T) {
	_, s := startAndConnect(t)
	for code, permanent := range map[string]bool{"LOADING": false, "BUSY": false, "BUSYKEY": true} {
		_, err := s.exchange(t.Context(), words("EVAL", "return {err='"+code+" text'}", "0"))
		if err == nil || errors.As(err, new(permanentError)) != permanent {
			t.Errorf("the reply %s gave the error %#v, want a permanent one only for BUSYKEY", code, err)
		}
	}
}

// TestAnExportNoticesEviction evicts a key with a TTL. Comparing key counts could miss that, because the key
// might just have expired.
func TestAnExportNoticesEviction(t *testing.T) {
	redis, s := startAndConnect(t)
	must(t, s.queue(t.Context(), 0, words("SET", "session", "v", "EX", "1000")...))
	must(t, s.flush(t.Context()))
	redis.Do(t, "CONFIG", "SET", "maxmemory-policy", "volatile-lru", "maxmemory", "1")
	redis.Do(t, "CONFIG", "SET", "maxmemory", "0")
	if err := s.flush(t.Context()); !errors.As(err, new(permanentError)) || !strings.Contains(err.Error(), "evicted 1 of") {
		t.Errorf("after an eviction, flush returned %v, want a permanent error that reports it", err)
	}
	secondExport, err := connect(t.Context(), remote.Server{Addr: redis.Addr}, "c")
	must(t, err)
	defer secondExport.Close()
	must(t, secondExport.reset(t.Context()))
}
