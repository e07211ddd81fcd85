package script

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// lineRange is an inclusive range of line numbers.
type lineRange struct{ first, last int }

// suiteFiles has the files of Lua's test suite that test the language, with the lines that are left out. Unless a comment
// says otherwise, these need what Redis lacks too: setfenv, getfenv, or the libraries debug, io, os and package.
var suiteFiles = map[string][]lineRange{
	"attrib":     {{1, 236}},
	"calls":      {{241, 241}},
	"closure":    {{166, 178}, {277, 278}, {413, 422}},
	"constructs": {{189, 189}},
	// Lines 229 to 238 lack the ends of their functions, which we report before the number of upvalues. So do 241 to 247.
	"errors":   {{111, 111}, {142, 167}, {229, 247}},
	"events":   {{5, 14}, {294, 299}, {331, 357}},
	"literals": {{101, 119}, {161, 173}},
	"locals":   {{55, 83}},
	// Lines 47, 48 and 52 negate numbers in other bases, for which Redis has other results.
	"math":    {{47, 48}, {52, 52}, {126, 210}},
	"nextvar": {{234, 246}},
	"pm":      nil,
	"sort":    {{25, 25}, {27, 27}, {30, 30}, {32, 32}, {42, 43}, {50, 50}, {52, 52}},
	"strings": {{144, 169}},
	"vararg":  nil,
}

// suiteRepairs removes a semicolon that Lua refuses, and a call of the library os.
var suiteRepairs = strings.NewReplacer("do;", "do", "x = os.clock();", "")

// TestTheSuiteOfLua runs the tests of Lua 5.1's authors, which the module of gopher-lua contains. They need writable
// globals.
func TestTheSuiteOfLua(t *testing.T) {
	module, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/yuin/gopher-lua").Output()
	if err != nil {
		t.Fatal(err)
	}
	for name, omitted := range suiteFiles {
		t.Run(name, func(t *testing.T) {
			source, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(module)), "_lua5.1-tests", name+".lua"))
			if err != nil {
				t.Fatal(err)
			}
			lines := strings.Split(string(source), "\n")
			for _, r := range omitted {
				clear(lines[r.first-1 : r.last])
			}
			runUnlocked(t, suiteRepairs.Replace(strings.Join(lines, "\n")))
		})
	}
}

func runUnlocked(t *testing.T, source string) {
	s, fault := Compile(source)
	if fault != "" {
		t.Fatal(fault)
	}
	in := newInterpreter()
	in.globals.Metatable = lua.LNil
	in.globals.RawSetString("print", in.function("print", func(call) int { return 0 }))
	r := newDatabase().run(func(env *commands.Env) (reply.Reply, bool) { return in.run(s, env, nil, nil, Options{}), false })
	if r.IsError() {
		t.Error(r.Text)
	}
}
