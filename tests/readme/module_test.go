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

// TestOutsideTheCheckout uses the module as an outside user would. It installs the program with go install, adds the
// client to a separate module, and runs the client's examples against that program. It also runs a test with
// flotillatest, and the bank example on three processes. Git fetches the module from a bare clone of the checkout's
// last commit.
func TestOutsideTheCheckout(t *testing.T) {
	if !*install {
		t.Skip("SKIPPED go install: it compiles everything; make run NAME=packages runs it")
	}
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(root, ".git")); err != nil {
		t.Skip("SKIPPED go install: this is no git checkout")
	}
	home := t.TempDir()
	o := outsideModule{t: t, folder: filepath.Join(home, "shop"), env: append(os.Environ(),
		"GOBIN="+home,
		"GOFLAGS="+os.Getenv("GOFLAGS")+" -trimpath -modcacherw", // reuse the build cache, and let the test delete the module cache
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
	port := porttest.ReserveDevBlock(t)
	dev := command{page: "go install", text: fmt.Sprintf("%s/flotilla dev --base-port %d", home, port)}
	defer startServer(t, terminal{dir: home}, dev)()

	o.run("go", "mod", "init", "example.com/shop")
	o.copy(root+"/client/example_test.go", ".")
	o.copy(root+"/client/example_coordination_test.go", ".")
	o.run("go", "get", goGetArgument(t, root+"/docs/install.md")+"@"+commit)
	o.run("go", "build", module+"/client")
	o.run("go", "mod", "tidy")
	o.env = append(o.env, fmt.Sprintf("FLOTILLA_SERVER=127.0.0.1:%d", port))
	runExamples := func(source string) {
		t.Helper()
		if got := o.run("go", "test", "-v", "-run", "^Example($|Client_)"); !strings.Contains(got, "--- PASS: Example (") {
			t.Errorf("with %s, no example has run:\n%s", source, got)
		}
	}
	runExamples("the published module")

	o.copy(root+"/examples/bank/main.go", "bank")
	o.run("go", "get", goGetArgument(t, root+"/docs/raft.md")+"@"+commit)
	o.run("go", "build", "-o", home+"/bank", "./bank")
	runBank(t, home+"/bank")

	o.copy(root+"/node/flotillatest/user_test.go", "orders")
	o.run("go", "get", module+"/node/flotillatest@"+commit)
	o.run("go", "test", "./orders")

	// Replace the module with a local checkout, as docs/install.md describes.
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

// goGetArgument returns the argument of the first go get on a page.
func goGetArgument(t *testing.T, path string) string {
	t.Helper()
	page, err := os.ReadFile(path)
	match := regexp.MustCompile("go get ([^`\\s]+)").FindSubmatch(page)
	if match == nil {
		t.Fatalf("%s has no go get: %v", path, err)
	}
	return string(match[1])
}

// replaceCommands returns the commands that docs/install.md gives for using a local checkout.
func replaceCommands(t *testing.T, root string) string {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(root, "docs/install.md"))
	if err != nil {
		t.Fatal(err)
	}
	for block := range strings.SplitSeq(string(page), "```") {
		if commands, ok := strings.CutPrefix(block, "sh\n"); ok && strings.Contains(commands, "go mod edit -replace") {
			return commands
		}
	}
	t.Fatal("docs/install.md does not say how to use a checkout")
	return ""
}

// outsideModule is the directory and environment of a user's module.
type outsideModule struct {
	t      *testing.T
	folder string
	env    []string
}

func (o *outsideModule) run(args ...string) string {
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
func (o *outsideModule) copy(path, folder string) {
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

// runBank starts three processes of the bank example, and makes a transfer in each group through each of them.
func runBank(t *testing.T, program string) {
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	dir, port := t.TempDir(), porttest.ReserveBlock(t)
	addr := func(i int) string { return fmt.Sprint("127.0.0.1:", port+i) }
	var stdins [3]io.Writer
	var stdouts [3]*bufio.Scanner
	for i := range stdins {
		cmd := exec.CommandContext(ctx, program, fmt.Sprint(dir, "/", i), fmt.Sprint(i+1), addr(0), addr(1), addr(2))
		in, inErr := cmd.StdinPipe()
		out, outErr := cmd.StdoutPipe()
		if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
			t.Fatal(err)
		}
		defer func() { cancel(); cmd.Wait() }()
		stdins[i], stdouts[i] = in, bufio.NewScanner(out)
	}
	for i := range stdins {
		for group := 1; group <= 4; group++ {
			fmt.Fprintln(stdins[i], group, "mint shop 10")
			want := fmt.Sprintf("mint has -%[1]d, shop has %[1]d", 10*(i+1))
			stdouts[i].Scan()
			if stdouts[i].Text() != want {
				t.Fatalf("group %d at process %d: got %q, want %q", group, i+1, stdouts[i].Text(), want)
			}
		}
	}
}
