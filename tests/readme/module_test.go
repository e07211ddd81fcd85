//go:build process && long

package readme

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const module = "github.com/flotilla-kv/flotilla"

// TestOutsideTheCheckout uses the module as others do: go install puts the program into
// their GOBIN, and their own module gets the client, whose examples it then runs against
// that program. It also runs a test with flotillatest, and the bank on three processes.
// Git takes the module from a bare clone of the checkout's last commit.
func TestOutsideTheCheckout(t *testing.T) {
	if !*install {
		t.Skip("SKIPPED go install: it compiles everything; make packages runs it")
	}
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(root, ".git")); err != nil {
		t.Skip("SKIPPED go install: this is no git checkout")
	}
	home := t.TempDir()
	o := outside{t: t, folder: filepath.Join(home, "shop"), env: append(os.Environ(),
		"GOBIN="+home,
		"GOFLAGS="+os.Getenv("GOFLAGS")+" -trimpath -modcacherw", // dependencies come from the build cache, and the test can delete the folder
		"GOWORK=off",
		"GOMODCACHE="+filepath.Join(home, "mod"),
		"GOPROXY=file://"+filepath.Join(strings.TrimSpace(shell(t, "go env GOMODCACHE")), "cache/download")+","+strings.TrimSpace(shell(t, "go env GOPROXY")),
		"GOPRIVATE="+module,
		"CGO_ENABLED=0",
		"GIT_CONFIG_COUNT=1",
		"GIT_CONFIG_KEY_0=url.file://"+home+"/flotilla.git.insteadOf",
		"GIT_CONFIG_VALUE_0=https://"+module,
	)}
	if err := os.Mkdir(o.folder, 0o755); err != nil {
		t.Fatal(err)
	}
	shell(t, "git clone -q --bare "+root+" "+home+"/flotilla.git")
	commit := strings.TrimSpace(shell(t, "git -C "+root+" rev-parse HEAD"))

	o.run("go", "install", module+"/cmd/flotilla@"+commit)
	if got := o.run(home+"/flotilla", "version"); !strings.Contains(got, commit[:8]) {
		t.Errorf("the installed program prints %q, want commit %s", got, commit[:8])
	}
	port := porttest.DevBlock(t)
	dev := command{page: "go install", text: fmt.Sprintf("%s/flotilla dev --base-port %d", home, port)}
	defer startServer(t, terminal{dir: home}, dev)()

	o.run("go", "mod", "init", "example.com/shop")
	o.copy(root+"/client/example_test.go", ".")
	o.copy(root+"/client/example_coordination_test.go", ".")
	o.run("go", "get", gotPackage(t, root+"/docs/install.md")+"@"+commit)
	o.run("go", "build", module+"/client")
	o.run("go", "mod", "tidy")
	o.env = append(o.env, fmt.Sprintf("FLOTILLA_SERVER=127.0.0.1:%d", port))
	runExamples := func(of string) {
		t.Helper()
		if got := o.run("go", "test", "-v", "-run", "^Example($|Client_)"); !strings.Contains(got, "--- PASS: Example (") {
			t.Errorf("with %s, no example has run:\n%s", of, got)
		}
	}
	runExamples("the published module")

	o.copy(root+"/examples/bank/main.go", "bank")
	o.run("go", "get", gotPackage(t, root+"/docs/raft.md")+"@"+commit)
	o.run("go", "build", "-o", home+"/bank", "./bank")
	runBank(t, home+"/bank")

	o.copy(root+"/node/flotillatest/user_test.go", "orders")
	o.run("go", "get", module+"/node/flotillatest@"+commit)
	o.run("go", "test", "./orders")

	// A checkout on the disk takes its place, as docs/install.md says.
	if err := os.Symlink(root, filepath.Join(home, "flotilla-checkout")); err != nil {
		t.Fatal(err)
	}
	o.run("go", "mod", "edit", "-droprequire", module)
	o.run("sh", "-ec", strings.ReplaceAll(replaceCommands(t, root), "../flotilla", "../flotilla-checkout"))
	if got := o.run("go", "list", "-m", "-f", "{{.Replace.Path}}", module); !strings.Contains(got, "../flotilla-checkout") {
		t.Errorf("the module comes from %s, want the checkout", got)
	}
	runExamples("a checkout")
}

// gotPackage returns what a page first gives to go get.
func gotPackage(t *testing.T, path string) string {
	t.Helper()
	page, err := os.ReadFile(path)
	found := regexp.MustCompile("go get ([^`\\s]+)").FindSubmatch(page)
	if found == nil {
		t.Fatalf("%s has no go get: %v", path, err)
	}
	return string(found[1])
}

// replaceCommands returns what docs/install.md says about using a checkout.
func replaceCommands(t *testing.T, root string) string {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(root, "docs/install.md"))
	if err != nil {
		t.Fatal(err)
	}
	for block := range strings.SplitSeq(string(page), "```") {
		if commands, is := strings.CutPrefix(block, "sh\n"); is && strings.Contains(commands, "go mod edit -replace") {
			return commands
		}
	}
	t.Fatal("docs/install.md does not say how to use a checkout")
	return ""
}

// outside is another module's folder, with the environment of its owner.
type outside struct {
	t      *testing.T
	folder string
	env    []string
}

func (o *outside) run(args ...string) string {
	o.t.Helper()
	cmd := exec.CommandContext(o.t.Context(), args[0], args[1:]...)
	cmd.Dir, cmd.Env = o.folder, o.env
	out, err := cmd.CombinedOutput()
	if err != nil {
		o.t.Fatalf("%s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// copy copies a file into a folder of the module.
func (o *outside) copy(path, folder string) {
	o.t.Helper()
	folder = filepath.Join(o.folder, folder)
	content, err := os.ReadFile(path)
	if err == nil {
		err = os.MkdirAll(folder, 0o755)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(folder, filepath.Base(path)), content, 0o644)
	}
	if err != nil {
		o.t.Fatal(err)
	}
}

// runBank starts three processes of the bank, and makes a transfer in each group at each of them.
func runBank(t *testing.T, program string) {
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	dir, port := t.TempDir(), porttest.Block(t)
	addr := func(i int) string { return fmt.Sprint("127.0.0.1:", port+i) }
	var ins [3]io.Writer
	var outs [3]*bufio.Scanner
	for i := range ins {
		cmd := exec.CommandContext(ctx, program, fmt.Sprint(dir, "/", i), fmt.Sprint(i+1), addr(0), addr(1), addr(2))
		in, inErr := cmd.StdinPipe()
		out, outErr := cmd.StdoutPipe()
		if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
			t.Fatal(err)
		}
		defer func() { cancel(); cmd.Wait() }()
		ins[i], outs[i] = in, bufio.NewScanner(out)
	}
	for i := range ins {
		for group := 1; group <= 4; group++ {
			fmt.Fprintln(ins[i], group, "mint shop 10")
			want := fmt.Sprintf("mint has -%[1]d, shop has %[1]d", 10*(i+1))
			if outs[i].Scan(); outs[i].Text() != want {
				t.Fatalf("group %d at process %d: got %q, want %q", group, i+1, outs[i].Text(), want)
			}
		}
	}
}
