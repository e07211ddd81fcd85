package resp

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// scanCommands has a scan of each kind, without its cursor.
func scanCommands() [][]string {
	return [][]string{{"SCAN"}, {"HSCAN", "hash"}, {"SSCAN", "set"}, {"ZSCAN", "zset"}}
}

// startWithOutages returns a client of a cluster with large collections. While isDown is true, the only group answers
// with the failure, or not at all if that is nil.
func startWithOutages(t *testing.T, failure *flotillav1.Response) (c *rawClient, isDown *atomic.Bool) {
	m := newModel(8, 4)
	t.Cleanup(m.close)
	isDown = new(atomic.Bool)
	s := startClient(t, m, func(q *flotillav1.Request) *flotillav1.Response {
		// A node that answers a probe would count as still working on a request that this cluster has dropped.
		isProbe := len(q.Ops) == 0 && len(q.Frame) == 0
		switch {
		case isProbe && failure == nil:
			return nil
		case !isDown.Load():
			return m.do(q)
		case failure == nil:
			return nil
		}
		return &flotillav1.Response{Code: failure.Code, Message: failure.Message, Refusal: failure.Refusal}
	}, func(o *Options) { o.RequestTimeout = requestTimeoutDefault })
	c = dial(t, s.Addr().String())
	hset, sadd, zadd := []string{"HSET", "hash"}, []string{"SADD", "set"}, []string{"ZADD", "zset"}
	for i := range 600 {
		name := fmt.Sprint("m", i)
		hset, sadd, zadd = append(hset, name, "v"), append(sadd, name), append(zadd, "1", name)
	}
	for _, command := range [][]string{hset, sadd, zadd} {
		c.expect(":600\r\n", command...)
	}
	for i := range 30 {
		c.expect("+OK\r\n", "SET", fmt.Sprint("k", i), "v")
	}
	return c, isDown
}

// scanPage takes one step of a scan.
func (c *rawClient) scanPage(scan []string, cursor string) (next string, elements []string) {
	c.t.Helper()
	got := c.do(append(slices.Clone(scan), cursor)...)
	lines := strings.Split(got, "\r\n")
	if lines[0] != "*2" {
		c.t.Fatalf("%q with the cursor %s got %q, want a page", scan, cursor, got)
	}
	for i := 5; i < len(lines); i += 2 {
		elements = append(elements, lines[i])
	}
	return lines[2], elements
}

// TestAScanOutlastsAnOutage lets the only group fail before each step, for longer than any timeout. A program may take an
// error or its own timeout for the end of its scan, so it must get empty pages.
func TestAScanOutlastsAnOutage(t *testing.T) {
	failures := map[string]*flotillav1.Response{"silent": nil, "busy": busyResponse(), "no quorum": {Code: flotillav1.Code_NO_QUORUM}}
	for name, failure := range failures {
		t.Run(name, func(t *testing.T) {
			loopback.Virtual(t, func(t *testing.T) {
				c, isDown := startWithOutages(t, failure)
				waitInVain := func(scan []string, cursor string) string {
					isDown.Store(true)
					for range 70 {
						began := time.Now()
						next, page := c.scanPage(scan, cursor)
						if took := time.Since(began); next == "0" || len(page) > 0 || took >= 3*time.Second {
							t.Fatalf("%q got the cursor %s and %q after %v, want an empty page in time", scan, next, page, took)
						}
						cursor = next
					}
					isDown.Store(false)
					return cursor
				}
				scanAll := func(scan []string, hasOutages bool) (all []string) {
					for cursor := "0"; ; {
						if hasOutages {
							cursor = waitInVain(scan, cursor)
							time.Sleep(10 * time.Second) // The node's client finds the group again.
						}
						var page []string
						cursor, page = c.scanPage(scan, cursor)
						if all = append(all, page...); cursor == "0" {
							return all
						}
					}
				}
				for _, scan := range scanCommands() {
					if want, got := scanAll(scan, false), scanAll(scan, true); !slices.Equal(got, want) {
						t.Errorf("%q with outages found %q, want %q", scan, got, want)
					}

					// A pipeline waits only once.
					isDown.Store(true)
					began := time.Now()
					c.send(strings.Repeat(array(append(scan, "0")...), 5))
					c.expectReplies("*2", "*2", "*2", "*2", "*2")
					if waited := time.Since(began); waited > requestTimeoutDefault*3/2 {
						t.Errorf("five of %q have taken %s of virtual time, want one wait", scan, waited)
					}
					isDown.Store(false)
					time.Sleep(time.Minute) // The client forgets the failures.
				}
			})
		})
	}
}

// Waiting does not bring damaged data back, and a transaction cannot be continued.
func TestWhichScansFailInAnOutage(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c, isDown := startWithOutages(t, &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Refusal: refusals.Detail(refusals.Damaged), Message: "damaged"})
		isDown.Store(true)
		for _, scan := range scanCommands() {
			c.expectPrefix("-", strings.Join(scan, " ")+" 0")
		}
		c, isDown = startWithOutages(t, &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM})
		isDown.Store(true)
		c.expect("+OK\r\n", "MULTI")
		c.expect("+QUEUED\r\n", "HSCAN", "hash", "0")
		c.expectPrefix("-NOTAPPLIED", "EXEC")
	})
}

func TestAShardWithoutAGroupIsNoOutage(t *testing.T) {
	m := &shardmap.Map{Shards: []shardmap.Assignment{{Group: 2}, {}}, Groups: []shardmap.Group{{ID: 2, Members: make([]shardmap.Member, 1)}}}
	failure := &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE}
	if !isOutage(m, 0, failure, nil) || isOutage(m, 1, failure, nil) {
		t.Error("want an outage only for the shard that has a group")
	}
}
