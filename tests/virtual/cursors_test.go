package virtual

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// scanRecord checks the pages of one scan.
type scanRecord struct {
	t      *testing.T
	cursor string
	pages  int
	// seen counts how often each key was returned.
	seen map[string]int
}

func newScanRecord(t *testing.T) *scanRecord {
	return &scanRecord{t: t, cursor: "0", seen: make(map[string]int)}
}

func (r *scanRecord) hasEnded() bool { return r.pages > 0 && r.cursor == "0" }

// add takes a reply of SCAN, and returns its number of keys. It keeps the cursor as a Lua program would.
func (r *scanRecord) add(reply any, err error) int {
	r.t.Helper()
	mustSucceed(r.t, err)
	cursor, err := strconv.ParseFloat(reply.([]any)[0].(string), 64)
	mustSucceed(r.t, err)
	r.cursor = fmt.Sprintf("%.14g", cursor)
	keys := reply.([]any)[1].([]any)
	for _, key := range keys {
		r.seen[key.(string)]++
	}
	if r.pages++; r.pages > 2000 {
		r.t.Fatal("the scan does not end")
	}
	return len(keys)
}

// expect checks that the scan has returned the given number of keys, and at most repeatsMax of them again.
func (r *scanRecord) expect(keys, repeatsMax int) {
	r.t.Helper()
	repeats := 0
	for _, n := range r.seen {
		repeats += n - 1
	}
	if len(r.seen) != keys || repeats > repeatsMax {
		r.t.Errorf("%d pages have %d keys and %d repeats, want %d and at most %d", r.pages, len(r.seen), repeats, keys, repeatsMax)
	}
}

func putNumbered(t *testing.T, c *nodetest.Cluster, format string, keys int, value []byte) {
	t.Helper()
	kv := c.Client()
	defer kv.Close()
	var puts []client.Op
	for i := range keys {
		puts = append(puts, client.PutOp(fmt.Sprintf(format, i), value))
	}
	for batch := range slices.Chunk(puts, min(10_000, 1+(1<<20)/(1+len(value)))) {
		_, err := kv.Batch(t.Context(), batch...)
		mustSucceed(t, err)
	}
}

// A program that collects garbage deletes whatever its scan has not returned, and need not expect an error from SCAN.
func TestAScanOutlivesItsNode(t *testing.T) {
	runScenario(t, fault{}, "k", func(s *scenario) {
		const keys = 1600
		putNumbered(s.t, s.Cluster, "inode%d", keys, nil)
		s.waitAdvertised()
		r, atFinder := newScanRecord(s.t), newScanRecord(s.t)
		step := func(r *scanRecord, c *conn) { r.add(c.do("SCAN", r.cursor, "MATCH", "inode*", "COUNT", 7)) }
		first, finder := s.dial(0), s.finderConn(0)
		for range 40 {
			step(r, first)
			step(atFinder, finder)
		}
		time.Sleep(11 * time.Minute)
		step(r, first)
		r.expect(len(r.seen), 0)

		for i := range 4 {
			s.WaitMove(s.MoveShardOf(fmt.Sprint("inode", i)).GetId())
		}
		s.Kill(0)
		s.Settle()
		for conns := []*conn{s.dial(1), s.dial(2)}; !r.hasEnded(); {
			step(r, conns[r.pages%2])
		}
		r.expect(keys, 2*keys/shards)

		// The node's slots may have gone anywhere, so its scan must cover all keys now.
		s.Start(0)
		s.WaitReady(0)
		s.Settle()
		for finder = s.finderConn(0); !atFinder.hasEnded(); {
			step(atFinder, finder)
		}
		atFinder.expect(keys, keys)
	})
}

// The groups have no majority for longer than any timeout, from the first step on.
func TestScansOutlastALostMajority(t *testing.T) {
	runScenario(t, fault{}, "k", func(s *scenario) {
		const keys = 700
		putNumbered(s.t, s.Cluster, "inode%d", keys, nil)
		c, add := s.dial(0), []any{"SADD", "set"}
		for i := range keys {
			add = append(add, i)
		}
		_, err := c.do(add...)
		mustSucceed(s.t, err)
		ofKeys, ofSet := newScanRecord(s.t), newScanRecord(s.t)
		stepKeys := func() { ofKeys.add(c.do("SCAN", ofKeys.cursor, "MATCH", "inode*", "COUNT", 100)) }
		stepSet := func() { ofSet.add(c.do("SSCAN", "set", ofSet.cursor)) }
		s.Kill(1)
		s.Kill(2)
		for range 40 {
			began := time.Now()
			stepKeys()
			stepSet()
			if took := time.Since(began); ofKeys.hasEnded() || ofSet.hasEnded() || took > 4*time.Second {
				s.t.Fatalf("got the cursors %s and %s after %v, want both scans to go on in time", ofKeys.cursor, ofSet.cursor, took)
			}
		}
		s.Start(1)
		s.Start(2)
		for !ofKeys.hasEnded() {
			stepKeys()
		}
		for !ofSet.hasEnded() {
			stepSet()
		}
		ofKeys.expect(keys, 0)
		ofSet.expect(keys, 0)
	})
}

// steppingCursor is at the beginning of a scan, and makes a script take steps.
const steppingCursor = "992"

// A script is first tried as a read, so it takes the steps before its first write twice.
func TestAScriptThatRunsTwiceKeepsItsCursor(t *testing.T) {
	runScenario(t, fault{}, "k", func(s *scenario) {
		const keys = 300
		putNumbered(s.t, s.Cluster, "token{tag}%d", keys, nil)
		c, r := s.dial(0), newScanRecord(s.t)
		for r.cursor = steppingCursor; !r.hasEnded(); {
			// The comment makes each script new, so that each is tried.
			script := fmt.Sprintf(`
				local first = redis.call('SCAN', ARGV[1], 'MATCH', 'token*', 'COUNT', 20)
				if first[1] == '0' then return first end
				local second = redis.call('SCAN', first[1], 'MATCH', 'token*', 'COUNT', 20)
				for _, key in ipairs(first[2]) do table.insert(second[2], key) end
				redis.call('INCR', 'calls')
				return second -- %d`, r.pages)
			r.add(c.do("EVAL", strconv.Quote(script), 0, r.cursor))
		}
		r.expect(keys, 0)
	})
}

// A user who could tell whether hidden keys have a prefix could find their names, letter by letter.
func TestTheStepsOfAScriptTellNothingAboutHiddenKeys(t *testing.T) {
	runScenario(t, fault{}, "k", func(s *scenario) {
		const keys = 100
		putNumbered(s.t, s.Cluster, "secret%d", keys, nil)
		putNumbered(s.t, s.Cluster, "token%d", keys, nil)
		c := s.dial(0)
		s.mustDo(c, "ACL SETUSER app on >password +@all ~token*")
		s.mustDo(c, "AUTH app password")
		scan := func(pattern string) *scanRecord {
			r := newScanRecord(s.t)
			for r.cursor = steppingCursor; !r.hasEnded(); {
				r.add(c.do("EVAL", strconv.Quote(`return redis.call('SCAN', ARGV[1], 'MATCH', ARGV[2], 'COUNT', 5)`), 0, r.cursor, pattern))
			}
			return r
		}
		if hidden, absent := scan("se*"), scan("so*"); hidden.pages != absent.pages {
			s.t.Errorf("a prefix of hidden keys takes %d steps, and one without keys %d", hidden.pages, absent.pages)
		}
		all := scan("*")
		if all.expect(keys, 0); all.pages < keys/5 {
			s.t.Errorf("the scan has taken only %d steps", all.pages)
		}
	})
}

// expireStep is one step of a script that gives old keys an expiry. It takes ARGV[2] KiB of memory for each key.
const expireStep = `
	local page = redis.call('SCAN', tostring(tonumber(ARGV[1])), 'MATCH', 'token*', 'COUNT', ARGV[3])
	local notes = string.rep('x', #page[2] * ARGV[2] * 1024)
	for _, key in ipairs(page[2]) do
		if redis.call('TTL', key) == -1 then redis.call('EXPIRE', key, 86400) end
	end
	return page`

func TestScanInAScriptTakesStepsOnlyIfItMust(t *testing.T) {
	runScenario(t, fault{}, "k", func(s *scenario) {
		const keys, count = 1200, 20
		putNumbered(s.t, s.Cluster, "token%d", keys, nil)
		conns := []*conn{s.dial(0), s.dial(1), s.dial(2)}
		eval := func(c *conn, cursor string, kiB int) (any, error) {
			return c.do("EVAL", strconv.Quote(expireStep), 0, cursor, kiB, count)
		}

		plain := newScanRecord(s.t)
		plain.add(conns[0].do("SCAN", 0, "MATCH", "token*", "COUNT", count))
		for _, cursor := range []string{"0", plain.cursor, "12345"} {
			if r := newScanRecord(s.t); r.add(eval(conns[0], cursor, 0)) != keys || !r.hasEnded() {
				s.t.Errorf("from cursor %s, a script gets %d keys and cursor %s, want all at once", cursor, len(r.seen), r.cursor)
			}
		}

		// With all keys, this script needs more memory than it may have. The cursor passes through all kinds of SCAN.
		r := newScanRecord(s.t)
		for !r.hasEnded() {
			c, got, keysMax := conns[r.pages%len(conns)], 0, count
			switch r.pages % 8 {
			case 3:
				keysMax += count / 2
				got = r.add(c.do("SCAN", r.cursor, "MATCH", "token*", "COUNT", count))
			case 2:
				s.mustDo(c, "MULTI")
				s.mustDo(c, "SCAN", r.cursor, "MATCH token* COUNT", count)
				got = r.add(s.mustDo(c, "EXEC").([]any)[0], nil)
			default:
				got = r.add(eval(c, r.cursor, 512))
			}
			if got > keysMax {
				s.t.Fatalf("page %d has %d keys, want at most %d", r.pages, got, keysMax)
			}
		}
		r.expect(keys, 0)
	})
}
