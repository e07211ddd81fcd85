package importer

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// serverWith returns a server whose INFO has these fields, which are separated by spaces.
func serverWith(fields string) *master {
	m := &master{info: make(remote.Info)}
	for field := range strings.FieldsSeq(fields) {
		name, value, _ := strings.Cut(field, ":")
		m.info[name] = value
	}
	m.sample.offset = m.info.Int("master_repl_offset")
	return m
}

func TestCommandsOfAMasterAreRewritten(t *testing.T) {
	for sent, want := range map[string]string{
		"XADD s MAXLEN = 1000 LIMIT 100 1-1 limit 1":      "XADD s MAXLEN = 1000 1-1 limit 1",
		"xadd limit limit 5 nomkstream minid = 1 2-1 a 1": "xadd limit nomkstream minid = 1 2-1 a 1",
		"xtrim s acked maxlen = 0 limit 0":                "xtrim s acked maxlen = 0",
		"xadd s maxlen 5 idmp limit * 1-1 a 1":            "xadd s maxlen 5 1-1 a 1",
		"xadd s idmpauto p maxlen ~ 5 limit 9 * a 1":      "",
		"xadd s maxlen ~ 5 limit 9 idmp p i * a 1":        "",
		"xcfgset s idmp-duration 5":                       "",
		"set k ifdeq IFDNE 00 keepttl":                    "set k ifdeq keepttl",
		"set k v ifeq ifdeq keepttl":                      "set k v ifeq ifdeq keepttl",
		"delex k":                                         "DEL k",
	} {
		q := queueOf(sent, nil)
		if q.stopErr != nil {
			t.Errorf("%s stopped the queue with %v, want no error", sent, q.stopErr)
		} else if got := bytes.Join(q.steps[0].run.GetArgs(), []byte(" ")); string(got) != want {
			t.Errorf("%s becomes %q, want %q", sent, got, want)
		}
		for end := range len(sent) { // A truncated command must not cause a panic.
			queueOf(sent[:end+1], nil)
		}
	}
}

// TestTheSuggestedBacklogFits applies the suggested backlog size, and checks that the
// server then passes the check.
func TestTheSuggestedBacklogFits(t *testing.T) {
	for limit := int64(4 << 20); limit < 1<<40; limit *= 4 {
		for _, used := range []int64{1 << 20, limit / 2, limit - 1<<20, limit - backlogMin} {
			m := serverWith(fmt.Sprintf("maxmemory:%d used_memory:%d repl_backlog_size:%[1]d", limit, used))
			if m.checkBacklog() == nil || !strings.HasPrefix(m.backlogAdvice(), "first raise maxmemory") {
				t.Errorf("%v is accepted, or gets the advice %q", m.info, m.backlogAdvice())
			}
			m.info["repl_backlog_size"] = fmt.Sprint(m.safeBacklog())
			if err := m.checkBacklog(); err != nil || used+m.backlogBytes() > limit {
				t.Errorf("with the suggested backlog, the server %v exceeds its memory or fails the check: %v", m.info, err)
			}
		}
	}
}

func TestWhichServersMayHaveMoreWrites(t *testing.T) {
	const (
		sameHistory = "db3:keys=1 master_replid:a "
		forked      = "db0:keys=1 master_replid:b master_replid2:a "
		unchanged   = " rdb_changes_since_last_save:0 rdb_saves:0"
	)
	for fields, mayHaveMore := range map[string]bool{
		"master_replid:z":                        false,
		"master_replid:z loading:1":              true,
		"master_replid:z db0:keys=1" + unchanged: true,
		sameHistory + "master_repl_offset:100":   false,
		sameHistory + "master_repl_offset:101":   true,

		forked + "second_repl_offset:101 master_repl_offset:100":                            false,
		forked + "second_repl_offset:102 master_repl_offset:101" + unchanged:                true,
		forked + "second_repl_offset:51 master_repl_offset:60":                              true,
		forked + "second_repl_offset:51 master_repl_offset:60" + unchanged:                  false,
		forked + "second_repl_offset:51 master_repl_offset:60" + unchanged + " rdb_saves:1": true,
	} {
		err := serverWith(fields).checkCovered([]position{{ID: "x"}, {ID: "a", cursor: cursor{Offset: 100}}})
		if (err != nil) != mayHaveMore {
			t.Errorf("for the server %s, checkCovered returned %v, want the opposite outcome", fields, err)
		}
	}
}

func TestAPositionRemembersTheLatestServers(t *testing.T) {
	servers := ""
	for port := range 2 * rememberedMax {
		m := serverWith(fmt.Sprint("slave0:ip=import,port=0 slave1:ip=::1,port=", port+1))
		m.server.Addr = "master:1"
		servers = m.addToServers(servers)
	}
	if !strings.HasPrefix(servers, "master:1 [::1]:16 [::1]:15 ") || len(strings.Fields(servers)) != rememberedMax {
		t.Errorf("the position remembers %q, want the master and its latest replicas", servers)
	}
}
