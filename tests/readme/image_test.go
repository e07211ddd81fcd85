//go:build process && long

package readme

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// image is the configuration that a container engine reads from an image.
type image struct {
	Config struct {
		User       string
		Entrypoint []string
	} `json:"config"`
}

// TestImage creates a cluster of three containers from the image in dist/, as docs/install.md does with podman. It
// needs no container engine. Each container is a chroot with the image's files, in which the server runs as PID 1
// under the image's user.
func TestImage(t *testing.T) {
	archives, _ := filepath.Glob("../../dist/*.image.tar")
	switch {
	case !*install:
		t.Skip("SKIPPED image: make run NAME=packages builds and runs it")
	case os.Getuid() != 0:
		t.Skip("SKIPPED image: only root can change the root folder")
	case len(archives) == 0:
		t.Skip("SKIPPED image: dist/ has none, because buildah is not installed")
	}
	base := porttest.ReserveDevBlock(t)
	var containers []*container
	var join []string
	for i := range 3 {
		join = append(join, fmt.Sprintf("127.0.0.1:%d", base+10*i+1))
	}
	for i := range 3 {
		c := unpack(t, archives[0])
		c.addr = fmt.Sprintf("127.0.0.1:%d", base+10*i)
		c.start("start", "--name", fmt.Sprintf("n%d", i+1), "--data-dir", "/var/lib/flotilla", "--listen", c.addr, "--join", strings.Join(join, ","))
		containers = append(containers, c)
	}
	for _, c := range containers {
		c.waitLine("flotilla: waiting for init")
	}
	containers[0].run("init")
	containers[1].run("put", "greeting", "hello, fleet")
	if got := containers[2].run("get", "greeting"); strings.TrimSpace(got) != "hello, fleet" {
		t.Errorf("the third container reads %q, want the greeting that the second has put", got)
	}
	containers[0].run("backup", "create", "/var/lib/flotilla/backups")
	if got := containers[0].run("backup", "verify", "/var/lib/flotilla/backups"); !strings.Contains(got, " 1 keys") { // verify needs /tmp in the image
		t.Errorf("backup verify printed %q, want 1 key", got)
	}
	for _, c := range containers {
		c.stop()
	}
}

type container struct {
	t      *testing.T
	image  image
	root   string
	addr   string
	server *exec.Cmd
	// lines receives the server's output.
	lines chan string
}

// unpack creates a container from a single-layer image.
func unpack(t *testing.T, archive string) *container {
	t.Helper()
	folder := t.TempDir()
	shell(t, "tar -C "+folder+" -xf "+archive)
	var manifest []struct {
		Config string
		Layers []string
	}
	c := &container{t: t, root: filepath.Join(folder, "root")}
	read := func(name string, target any) {
		text, err := os.ReadFile(filepath.Join(folder, name))
		if err == nil {
			err = json.Unmarshal(text, target)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	read("manifest.json", &manifest)
	read(manifest[0].Config, &c.image)
	shell(t, "mkdir -p "+c.root+"/proc && tar -C "+c.root+" --same-owner -xpf "+folder+"/"+manifest[0].Layers[0])
	shell(t, "mount -t proc proc "+c.root+"/proc")
	t.Cleanup(func() { shell(t, "umount "+c.root+"/proc") })
	return c
}

// command returns a command that runs in the container. flags are the clone flags for its namespaces.
func (c *container) command(flags uintptr, args ...string) *exec.Cmd {
	c.t.Helper()
	user, group, _ := strings.Cut(c.image.Config.User, ":")
	uid, err := strconv.Atoi(user)
	gid, groupErr := strconv.Atoi(group)
	if err != nil || groupErr != nil || uid == 0 || len(c.image.Config.Entrypoint) != 1 {
		c.t.Fatalf("the image has %+v: want a user other than root, and a program", c.image.Config)
	}
	cmd := exec.Command(c.image.Config.Entrypoint[0], args...)
	cmd.Dir, cmd.Env = "/", []string{"FLOTILLA_SERVER=" + c.addr}
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: c.root, Cloneflags: flags, Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
	return cmd
}

// start runs the server as PID 1. The kernel delivers a signal to PID 1 only if it has a handler.
func (c *container) start(args ...string) {
	c.t.Helper()
	c.server = c.command(syscall.CLONE_NEWPID, args...)
	out, err := c.server.StdoutPipe()
	if err != nil {
		c.t.Fatal(err)
	}
	c.server.Stderr = c.server.Stdout
	if err := c.server.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.lines = make(chan string, 10_000)
	go func() {
		defer close(c.lines)
		for scanner := bufio.NewScanner(out); scanner.Scan(); {
			c.lines <- scanner.Text()
		}
		io.Copy(io.Discard, out)
	}()
	c.t.Cleanup(func() {
		if c.server.ProcessState == nil {
			c.server.Process.Kill()
			c.server.Wait()
		}
	})
}

func (c *container) waitLine(want string) {
	c.t.Helper()
	deadline := time.After(wait.Deadline)
	for {
		select {
		case line, ok := <-c.lines:
			if !ok {
				c.t.Fatalf("the server at %s ended before it printed %q", c.addr, want)
			}
			if line == want {
				return
			}
			c.t.Log(line)
		case <-deadline:
			c.t.Fatalf("the server at %s did not print %q in time", c.addr, want)
		}
	}
}

func (c *container) run(args ...string) string {
	c.t.Helper()
	out, err := c.command(0 /* flags */, args...).CombinedOutput()
	if err != nil {
		c.t.Fatalf("flotilla %v: %v\n%s", args, err, out)
	}
	return string(out)
}

// stop sends SIGTERM, as container engines do.
func (c *container) stop() {
	c.t.Helper()
	if err := c.server.Process.Signal(syscall.SIGTERM); err != nil {
		c.t.Fatal(err)
	}
	killTimer := time.AfterFunc(wait.Deadline, func() { c.server.Process.Kill() })
	defer killTimer.Stop()
	if err := c.server.Wait(); err != nil {
		c.t.Errorf("after SIGTERM the server at %s ended with %v", c.addr, err)
	}
}
