package importer

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// queueOf returns a queue that is filled with the given comma-separated commands.
func queueOf(commands string, masterSlots *slots) *queue {
	var stream []byte
	for command := range strings.SplitSeq(commands, ",") {
		stream = remote.AppendCommand(stream, strings.Fields(command)...)
	}
	reader := bytes.NewReader(stream)
	q := &queue{slots: masterSlots, take: func(p []byte) (int, error) {
		n, _ := reader.Read(p[:min(len(p), 7)])
		return n, nil
	}}
	q.fill()
	return q
}

// transactions drains a queue, and lists the database and key of each command. A "|"
// ends each transaction.
func transactions(q *queue, limit int) (text string) {
	for steps := q.next(limit, limit); len(steps) > 0; steps = q.next(limit, limit) {
		for _, s := range steps {
			if s.run != nil {
				text += fmt.Sprintf("%d%s ", s.run.Database, s.run.Args[min(1, len(s.run.Args)-1)])
			}
		}
		text += "| "
		q.drop(steps[len(steps)-1].end.Offset)
		q.fill()
	}
	return text
}

func TestWhereTheStreamIsCut(t *testing.T) {
	for _, c := range []struct {
		commands string
		// limit is the most steps that a transaction may have.
		limit int
		// want is the result of the function transactions: "3b" is a command on the key b in database 3.
		want string
	}{
		{"incr a,ping,select 3,publish c m,replconf getack *,function flush,incr b", 9, "0a 3b | "},
		{"incr a,multi,incr b,incr c,exec,incr d", 4, "0a | 0b 0c | 0d | "},
		{"incr a,multi,incr b", 9, "0a | "},
		{"multi,incr a,incr b,incr c,exec", 3, "0a 0b | 0c | "},
		{"incr a,select 2,flushdb async,incr b,flushall", 9, "0a | 2flushdb | 2b | 2flushall | "},
		{"select 16,flushdb,flushall", 9, "| | 0flushall | "},
	} {
		q := queueOf(c.commands, nil)
		if got := transactions(q, c.limit); got != c.want || q.stopErr != nil {
			t.Errorf("%s: %q, %v; want %q", c.commands, got, q.stopErr, c.want)
		}
	}
	if steps := queueOf("multi,incr a,incr b,exec,incr c", nil).next(2 /* softLimit */, 9 /* hardLimit */); len(steps) != 4 {
		t.Errorf("with a soft limit of 2 steps, next returns %d steps of a MULTI block, want all 4", len(steps))
	}
	if q := queueOf("incr a,incr b,multi,incr c", nil); !q.hasMore(1) || q.hasMore(2) {
		t.Error("hasMore must count a complete transaction, but not an unfinished MULTI block")
	}
	long := "multi," + strings.Repeat("incr a,", stepsMax) + "exec"
	if got := strings.Count(transactions(queueOf(long, nil), stepsMax), "|"); got != 2 {
		t.Errorf("a MULTI block that does not fit is split into %d transactions, want 2", got)
	}
}

func TestTheStreamStopsBeforeWhatCannotBeApplied(t *testing.T) {
	// This is the slot of key "a".
	masterSlots, _ := parseSlots([]string{"15495"})
	for commands, want := range map[string]string{
		"json.set k . 1":             `"JSON.SET" on "k" in database 0: Flotilla does not have this command`,
		"swapdb 0 1":                 "SWAPDB",
		"function load x":            "FUNCTION",
		"multi,incr a,eval x 0,exec": "EVAL",
		"del flotilla:import":        "reserved",
		"select 16,incr a":           "the last database is 15",
		"select x":                   "damaged",
		"incr b":                     "its slot belongs to another master",
		"restore-asking a 0 x":       "slots must not move",
		"flushall":                   "the master of the slots 15495 was flushed",
	} {
		q := queueOf("incr a,"+commands+",incr a", masterSlots)
		got := strings.ReplaceAll(transactions(q, 9 /* limit */), "| ", "")
		if got != "0a " || q.stopErr == nil || !strings.Contains(q.stopErr.Error(), want) {
			t.Errorf("%s: applied %q and stopped with %v, want only the first command and another reason", commands, got, q.stopErr)
		}
	}
}

func TestASpoolKeepsTheOrderAndFreesItsFiles(t *testing.T) {
	dir := t.TempDir()
	s := newSpool(dir)
	defer s.close()
	s.segmentBytes = 100
	sent := make([]byte, 5000)
	io.ReadFull(rand.NewChaCha8([32]byte{}), sent)
	go func() {
		for piece := range slices.Chunk(sent, 250) {
			if _, err := s.Write(piece); err != nil {
				t.Error(err)
			}
		}
	}()
	var got []byte
	for piece := make([]byte, 33); len(got) < len(sent); {
		n, err := s.take(piece)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, piece[:n]...)
		if n == 0 {
			<-s.grown
		}
	}
	names, _ := os.ReadDir(dir)
	if !bytes.Equal(got, sent) || len(s.files)+len(names) > 0 {
		t.Errorf("the bytes read equal those written: %v; %d files are open, and %d have names, want none", bytes.Equal(got, sent), len(s.files), len(names))
	}
}

func TestALagMeterShowsOnlyWhatIsApplied(t *testing.T) {
	var g lagMeter
	began := time.Unix(1000, 0)
	for i := range int64(3 * samplesMax) {
		g.add(sample{offset: 100 * i, sourceTime: i, localTime: began.Add(time.Duration(i) * time.Second)}, 1000 /* backlogBytes */)
	}
	g.apply(100*(3*samplesMax-2) + 99)
	r := g.read(began.Add(3 * samplesMax * time.Second))
	if r.sourceTime != 3*samplesMax-2 || r.lag != 2*time.Second || r.backlog != 10*time.Second ||
		cap(g.pending) > 2*samplesMax {
		t.Errorf("the reading is %+v, want the last applied sample, a lag of 2s and a backlog of 10s", r)
	}
}

func TestLayouts(t *testing.T) {
	l, err := parseLayout(`a 10.0.0.1:7000@17000 master - 0 0 1 connected 8000-16383
b :7001@17001,,shard-id=x myself,master - 0 0 2 connected 0-7998 7999
c ::1:7002@17002 slave b 0 0 2 connected
d 10.0.0.4:7003@17003,name master,fail - 0 0 3 disconnected
e :0@0 master,noaddr - 0 0 4 disconnected
`, "asked:1")
	if want := []string{"10.0.0.1:7000", "asked:7001", "[::1]:7002", "name:7003"}; err != nil ||
		!slices.Equal(l.nodes, want) ||
		len(l.shards) != 2 || l.shards[0].addr != "asked:7001" || l.ownSlots != "0-7998 7999" {
		t.Errorf("got the nodes %v, the own slots %q and the error %v, want four nodes and two shards", l.nodes, l.ownSlots, err)
	}
	for _, ranges := range []string{"0-100 [7->-a]", "0-16384", "x"} {
		if _, err := parseLayout("b :1@2 myself,master - 0 0 2 connected "+ranges, "asked:1"); err == nil {
			t.Errorf("%s is accepted", ranges)
		}
	}
}

func TestAFileThatShrinksIsAnError(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "dump.rdb"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	f.WriteString("REDIS0009" + strings.Repeat("x", 1<<20))
	d := &dump{name: "dump.rdb"}
	if err := d.mapFile(f); err != nil {
		t.Fatal(err)
	}
	defer d.close()
	f.Truncate(0)
	if err := New(Options{}).check(t.Context(), []*dump{d}); err == nil {
		t.Error("the check of a truncated file returned no error")
	}
}

// TestALargeCommandIsAnnounced checks that only large commands are announced, and only
// once per attempt. To announce a command is to note in the stored position that it is waiting, so that Finish does not
// mistake a slow commit for the end of the stream.
func TestALargeCommandIsAnnounced(t *testing.T) {
	var a applier
	small, large := []step{{bytes: stepBytesMax}}, []step{{bytes: 1}, {bytes: announceBytesMin}}
	if a.mustAnnounce(small) || !a.mustAnnounce(large) {
		t.Error("want only the large transaction announced")
	}
	a.hasAnnounced = true
	if a.mustAnnounce(large) {
		t.Error("the large transaction is announced twice")
	}
	if longest := requestTimeout + limits.ExtraTime(announceBytesMin); longest >= quietTime {
		t.Errorf("a transaction that is not announced may take %v, and Finish waits for %v", longest, quietTime)
	}
}
