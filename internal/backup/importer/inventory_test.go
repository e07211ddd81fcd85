package importer

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// rdbOf returns an RDB file without a checksum. Each entry is either the key of a string, or an auxiliary
// field as NAME=VALUE.
func rdbOf(entries ...string) string {
	file := []byte("REDIS0010")
	for _, entry := range entries {
		name, value, isField := strings.Cut(entry, "=")
		code := byte(0)
		if isField {
			code = 250
		}
		file = fmt.Appendf(append(file, code), "%c%s%c%s", len(name), name, len(value), value)
	}
	return string(file) + "\xff\x00\x00\x00\x00\x00\x00\x00\x00"
}

func logOf(commands ...string) string {
	var data []byte
	for _, command := range commands {
		data = remote.AppendCommand(data, strings.Fields(command)...)
	}
	return string(data)
}

func gzipped(data string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	io.WriteString(w, data)
	w.Close()
	return b.String()
}

// keysIn generates n numbered keys, and returns those whose slots are in [first, last].
func keysIn(n, first, last int) (keys []string) {
	for i := range n {
		if key := fmt.Appendf(nil, "key:%d", i); first <= hashslot.Slot(key) && hashslot.Slot(key) <= last {
			keys = append(keys, string(key))
		}
	}
	return keys
}

// directory maps file names to contents. The name "-" stands for standard input.
type directory map[string]string

// inspect checks the given files, and returns the notes, counts and error as one text.
func (d directory) inspect(t *testing.T, paths string, acceptLoss bool) (output string, err error) {
	t.Chdir(t.TempDir())
	for name, content := range d {
		if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	problems := &problemList{im: New(Options{AcceptLoss: acceptLoss, Log: func(text string) { output += text + "\n" }})}
	v := problems.inspectFiles(t.Context(), Files{Paths: strings.Fields(paths), Stdin: strings.NewReader(d[StdinPath])})
	defer v.close()
	err = problems.err(t.Context())
	return fmt.Sprintf("%s%d keys, %d commands: %v", output, v.counts.Keys, v.counts.Commands, err), err
}

type fileCase struct {
	files directory
	// paths has the arguments of the import, separated by spaces. want is a part of the output of directory.inspect.
	paths, want string
}

// aofOf returns the files of a multi-part AOF: a manifest, a base and one incremental file.
func aofOf(base, increment string) directory {
	const manifest = "file a.1.base.rdb seq 1 type b\nfile a.1.incr.aof seq 1 type i\n"
	return directory{"a.manifest": manifest, "a.1.base.rdb": base, "a.1.incr.aof": increment}
}

func (d directory) withFile(name, content string) directory {
	d[name] = content
	return d
}

func TestWholeDataSetsAreAccepted(t *testing.T) {
	base, setB := rdbOf("aof-base=1", "a"), logOf("set b 1")
	for i, c := range []fileCase{
		{directory{"f": rdbOf()}, "f", "WARNING: the files have no keys"},
		{directory{"f": rdbOf("a"), "g": gzipped(rdbOf("b")), "-": gzipped(rdbOf("c"))}, "f g -", "3 keys"},
		{directory{"-": rdbOf("a") + strings.Repeat("0f", 20)}, "-", "1 keys"},
		{directory{"f": rdbOf("df-ver=1", "aof-preamble=0", "a")}, "f", "1 keys"},
		{directory{"f": rdbOf(keysIn(999, 0, 8191)...), "g": rdbOf(keysIn(999, 8192, 16383)...)}, "f g", "999 keys"},
		{directory{"f": rdbOf("aof-preamble=1", "a") + setB}, "f", "1 keys, 1 commands"},
		{directory{"f": rdbOf("b"), "g": "#TS:1\r\n" + logOf("select 1") + setB}, "f g", "1 keys, 1 commands"},
		{aofOf(base, setB), ".", "1 keys, 1 commands"},
		{aofOf(setB, setB), "a.manifest", "0 keys, 2 commands"},
		{aofOf(base, ""), "a.1.base.rdb", "1 keys"},
		{aofOf(base, logOf("json.set j . 1", "flushall")+setB), ".", "0 keys, 1 commands"},
		{aofOf(base, logOf("select 1", "set c 1", "flushdb")+setB), ".", "1 keys, 1 commands"},
	} {
		if output, err := c.files.inspect(t, c.paths, false /* acceptLoss */); err != nil || !strings.HasPrefix(output, c.want) {
			t.Errorf("case %d: got %s, want %s", i, output, c.want)
		}
	}
}

func TestAManifestIsReadHoweverItWasSaved(t *testing.T) {
	files := aofOf(rdbOf("aof-base=1", "a"), logOf("set b 1"))
	for name, content := range saved.Variants(files["a.manifest"]) {
		output, err := files.withFile("a.manifest", string(content)).inspect(t, ".", false /* acceptLoss */)
		if want := "1 keys, 1 commands"; err != nil || !strings.HasPrefix(output, want) {
			t.Errorf("%s: got %s, want %s", name, output, want)
		}
	}
}

func TestPartsOfDataSetsNeedAcceptLoss(t *testing.T) {
	base, setB := rdbOf("aof-base=1", "a"), logOf("set b 1")
	upgraded := directory{"a": setB, "i": setB, "a.manifest": "file a seq 1 type b\nfile i seq 1 type i\n"}
	for i, c := range []fileCase{
		{aofOf(base, setB), "a.1.base.rdb", "import a.manifest instead"},
		{aofOf(base, setB), "a.1.incr.aof", "import a.manifest instead"},
		{upgraded, "a", "import a.manifest instead"},
		{directory{"dump.rdb": base}, "dump.rdb", "only a part of an AOF"},
		{directory{"-": gzipped(base)}, "-", "only a part of an AOF"},
		{directory{"a.3.base.aof": setB}, "a.3.base.aof", "only a part of an AOF"},
		{aofOf(base, setB).withFile("a.2.incr.aof", setB), ".", "does not list the newer file"},
		{aofOf(base, setB).withFile("a.manifest", "file a.1.incr.aof seq 1 type i\n"), ".", "does not list the base file"},
		{directory{"a.1.incr.aof": setB, "a.2.incr.aof": setB, "a.3.incr.aof": setB,
			"a.manifest": "file a.1.incr.aof seq 1 type i\nfile a.3.incr.aof seq 3 type i\n"}, ".", "file a.2.incr.aof"},
		{directory{"a": setB, "a.manifest": "file a seq"}, "a", "may be only a part of an AOF"},
		{aofOf(base, setB+setB[:9]), ".", "ends with 9 bytes"},
		{aofOf(base, setB+logOf("multi", "flushall")), ".", "1 keys, 1 commands"},
		{directory{"f": rdbOf("df-ver=1", "shard-count=2")}, "f", "Dragonfly"},
		{directory{"f": rdbOf("df-ver=1", "shard-id=0", "a")}, "f", "Dragonfly"},
		{directory{"d-summary.dfs": rdbOf()}, "d-summary.dfs", "Dragonfly"},
		{directory{"f": rdbOf(keysIn(999, 5461, 10922)...)}, "f", "master of a Redis Cluster"},
		{directory{"f": rdbOf(append(keysIn(99, 0, 5460), "slot-info=0,1,0")...)}, "f", "master of a Redis Cluster"},
		{directory{"f": rdbOf(keysIn(999, 0, 5460)...), "g": rdbOf(keysIn(999, 10923, 16383)...)}, "f g", "slots 54"},
	} {
		for _, accept := range []bool{false, true} {
			if output, err := c.files.inspect(t, c.paths, accept); (err == nil) != accept || !strings.Contains(output, c.want) {
				t.Errorf("case %d with AcceptLoss %v: got %s, want %s", i, accept, output, c.want)
			}
		}
	}
}

func TestBadFilesAreRefusedDespiteAcceptLoss(t *testing.T) {
	rdbWithA, setA := rdbOf("a"), logOf("set a 1")
	for i, c := range []fileCase{
		{directory{"f": rdbWithA}, "f ./f", "are the same file"},
		{directory{"-": rdbWithA}, "- -", "are the same file"},
		{directory{"f": rdbWithA, "g": rdbOf("b", "a")}, "f g", `"a" of database 0: it is in both f and g`},
		{directory{"f": rdbWithA, "g": setA}, "f g", "keys in common"},
		{directory{"-": rdbWithA + rdbOf("b")}, "-", "follow its end mark"},
		{directory{"-": ""}, "-", "is empty"},
		{directory{"-": "SYNC failed"}, "-", "not an RDB file or an AOF"},
		{directory{"f": strings.TrimRight(gzipped(setA), "\x00")}, "f", "damaged or cut off"},
		{directory{"f": rdbWithA}, ".", "has 0 AOF manifests"},
		{directory{"a.manifest": "file gone seq 1 type i\n"}, ".", "open gone"},
		{aofOf(rdbWithA, strings.ReplaceAll("#TS:1\r\n"+setA, "\r\n", "\r")+"\n"), ".", "line ends"},
		{aofOf(rdbWithA, strings.ReplaceAll(setA, "\r\n", "\r")), ".", "line ends"},
		{aofOf(rdbWithA, strings.ReplaceAll(setA, "\r\n", "\n")), ".", "line ends"},
		{aofOf("", setA), ".", "is empty"},
		{aofOf(setA[:9], setA), ".", "not the last file"},
		{aofOf(rdbWithA, setA+"x"+setA), ".", "damaged at byte 27"},
		{aofOf(rdbWithA, logOf("swapdb 0 1", "flushdb")), ".", "SWAPDB"},
		{aofOf(rdbWithA, logOf("function load x", "flushall")), ".", "FUNCTION"},
		{aofOf(rdbWithA, logOf("set a 1 unheard")), ".", "syntax error"},
		{aofOf(rdbWithA, logOf("setex a 1 v")), ".", "relative"},
		{directory{"f": rdbWithA, "g": logOf("move b 1", "flushdb")}, "f g", "keys of the other files"},
	} {
		if output, err := c.files.inspect(t, c.paths, true /* acceptLoss */); err == nil || !strings.Contains(output, c.want) {
			t.Errorf("case %d: got %s, want %s", i, output, c.want)
		}
	}
}

// Numbered keys leave much wider gaps between their slots than random keys do. The gaps must not be
// mistaken for a missing master.
func TestNumberedKeysAreNotMistakenForAMissingMaster(t *testing.T) {
	for _, format := range []string{"key:%d%s", "%08d%s", "%06x%s"} {
		for suffix := range 32 {
			var c coverage
			for i, nextCheck := 1, 1; i < 3000; i++ {
				c.used[hashslot.Slot(fmt.Appendf(nil, format, i, strings.Repeat("s", suffix)))] = true
				if i < nextCheck {
					continue
				}
				nextCheck += 1 + i/2
				if isCertain, loss := c.missingMasters(1 /* inputs */); isCertain {
					t.Errorf("%d keys like %s with a suffix of %d bytes are mistaken for a missing master: %v", i, format, suffix, loss)
				}
			}
		}
	}
}

// Many keys with few hash tags leave most slots empty.
func TestHashTagsAreNotMistakenForAMissingMaster(t *testing.T) {
	for _, tags := range []int{1, 2, 16, 100, 1000} {
		var keys []string
		for i := range 2000 {
			keys = append(keys, fmt.Sprintf("{queue:%d}:%d", i%tags, i))
		}
		if _, err := (directory{"f": rdbOf(keys...)}).inspect(t, "f", false /* acceptLoss */); err != nil {
			t.Errorf("a file with %d hash tags is refused: %v", tags, err)
		}
	}
}

func TestASilentPipeCanBeInterrupted(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	r, w := io.Pipe()
	defer w.Close()
	go func() {
		io.WriteString(w, "R")
		cancel()
	}()
	problems := &problemList{im: New(Options{})}
	problems.inspectFiles(ctx, Files{Paths: []string{StdinPath}, Stdin: r}).close()
	if err := problems.err(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("the interrupted check returned %v, want context.Canceled", err)
	}
}

// FuzzInput checks that no file causes a panic.
func FuzzInput(f *testing.F) {
	f.Add([]byte(rdbOf("aof-preamble=1", "a") + "#TS:1\r\n" + logOf("multi", "copy a b db 1", "flushdb", "exec")))
	f.Add([]byte(logOf("copy", "select 99", "hsetex k fields 1 a b pxat 5", "xadd s maxlen = 1 limit 1 1 a b")))
	f.Fuzz(func(t *testing.T, data []byte) {
		in := &input{name: "f", files: []*file{{data: data}}}
		v := &inventory{problemList: &problemList{im: New(Options{Log: func(string) {}})}, inputs: []*input{in}}
		if v.prepare(t.Context(), in) == nil {
			v.checkBase(t.Context(), 0)
			v.checkLogs(t.Context(), 0)
		}
	})
}
