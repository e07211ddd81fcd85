//go:build process && long

package readme

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// unitFile is where the package puts the unit.
const unitFile = "/usr/lib/systemd/system/flotilla.service"

// machine is a simulated host with its own configuration and data, and an address in a private network.
type machine struct {
	t    *testing.T
	name string
	// number is the last byte of the machine's IP address.
	number    int
	netnsName string
	// folder holds the machine's etc and var directories.
	folder string

	cmd    *exec.Cmd
	exited chan struct{}
	// status receives the node's notifications to the service manager.
	status chan string
}

// newMachines creates a network with one machine for each name.
func newMachines(t *testing.T, names ...string) []*machine {
	t.Helper()
	network := fmt.Sprintf("install-%d", os.Getpid())
	shell(t, "ip netns add "+network+" && ip -n "+network+" link set lo up")
	t.Cleanup(func() { shell(t, "ip netns del "+network) })
	var machines []*machine
	for i, name := range names {
		m := &machine{t: t, name: name, number: i + 1, netnsName: network, folder: t.TempDir()}
		shell(t, "ip -n "+network+" addr add "+m.host()+"/32 dev lo")
		machines = append(machines, m)
	}
	return machines
}

func (m *machine) host() string { return fmt.Sprintf("10.0.0.%d", m.number) }

// copyInstallation copies the directories that the package has installed to the machine.
func (m *machine) copyInstallation() {
	m.t.Helper()
	shell(m.t, "cp -a /etc/flotilla "+m.folder+"/etc && cp -a /var/lib/flotilla "+m.folder+"/var")
}

func (m *machine) write(name, text string) {
	m.t.Helper()
	if err := os.WriteFile(filepath.Join(m.folder, "etc", name), []byte(text), 0o644); err != nil {
		m.t.Fatal(err)
	}
}

// commandPrefix returns a command prefix that runs a program on the machine.
func (m *machine) commandPrefix() []string {
	return []string{"ip", "netns", "exec", m.netnsName, "sh", "-ec",
		"mount --bind " + m.folder + "/etc /etc/flotilla; mount --bind " + m.folder + `/var /var/lib/flotilla; exec "$@"`, "sh"}
}

// start starts the node as the unit specifies, and waits until it reports that it is ready.
func (m *machine) start() {
	m.t.Helper()
	unit := readUnit(m.t)
	publicDir, err := os.MkdirTemp("/run", "flotilla-test-") // a directory that the service's user can access
	if err == nil {
		err = os.Chmod(publicDir, 0o755)
	}
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { os.RemoveAll(publicDir) })
	socket := filepath.Join(publicDir, "notify")
	listener, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err == nil {
		err = os.Chmod(socket, 0o777)
	}
	if err != nil {
		m.t.Fatal(err)
	}
	m.status = make(chan string, 100)
	go readStatus(listener, m.status)

	args := append(m.commandPrefix(), "bash", "-ec", `ulimit -n "$1" || true; cd "$2"; shift 2; exec "$@"`, "bash", unit["LimitNOFILE"], unit["WorkingDirectory"],
		"setpriv", "--reuid", unit["User"], "--regid", unit["Group"], "--init-groups", "--no-new-privs", "--bounding-set=-all")
	args = append(args, strings.Fields(unit["ExecStart"])...)
	m.cmd = exec.Command(args[0], args[1:]...)
	m.cmd.Env = append(os.Environ(), "NOTIFY_SOCKET="+socket)
	log, err := os.Create(filepath.Join(m.t.TempDir(), "log"))
	if err != nil {
		m.t.Fatal(err)
	}
	m.cmd.Stdout, m.cmd.Stderr = log, log
	if err := m.cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	m.exited = make(chan struct{})
	go func() {
		m.cmd.Wait() // the result is in ProcessState
		listener.Close()
		close(m.exited)
	}()
	m.t.Cleanup(func() {
		m.kill()
		if text, _ := os.ReadFile(log.Name()); m.t.Failed() {
			m.t.Logf("output of %s:\n%s", m.name, text)
		}
		log.Close()
	})
	m.waitStatus("READY=1")
}

// readUnit returns the settings of the unit.
func readUnit(t *testing.T) map[string]string {
	t.Helper()
	text, err := os.ReadFile(unitFile)
	if err != nil {
		t.Fatal(err)
	}
	unit := make(map[string]string)
	for line := range strings.Lines(string(text)) {
		if name, value, found := strings.Cut(strings.TrimSpace(line), "="); found {
			unit[name] = value
		}
	}
	if unit["Type"] != "notify" {
		t.Fatalf("the unit has Type=%s, and the test supports only notify", unit["Type"])
	}
	return unit
}

// readStatus forwards a node's notifications until the socket is closed.
func readStatus(socket *net.UnixConn, statuses chan<- string) {
	text := make([]byte, 4096)
	for {
		n, err := socket.Read(text)
		if err != nil {
			return
		}
		statuses <- string(text[:n])
	}
}

func (m *machine) waitStatus(want string) {
	m.t.Helper()
	deadline := time.After(wait.Deadline)
	for {
		select {
		case got := <-m.status:
			if got == want {
				return
			}
		case <-m.exited:
			m.t.Fatalf("%s exited before it reported %q", m.name, want)
		case <-deadline:
			m.t.Fatalf("%s did not report %q in time", m.name, want)
		}
	}
}

func (m *machine) isRunning() bool {
	select {
	case <-m.exited:
		return false
	default:
		return true
	}
}

// stop stops the node as systemd does, and checks that it exits cleanly.
func (m *machine) stop() {
	m.t.Helper()
	if err := m.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		m.t.Fatalf("SIGTERM to %s: %v", m.name, err)
	}
	select {
	case <-m.exited:
	case <-time.After(time.Minute): // TimeoutStopSec
		m.t.Fatalf("%s has not stopped a minute after SIGTERM", m.name)
	}
	if code := m.cmd.ProcessState.ExitCode(); code != 0 {
		m.t.Fatalf("%s exited with %d after SIGTERM", m.name, code)
	}
}

func (m *machine) kill() {
	if err := m.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		m.t.Errorf("kill %s: %v", m.name, err)
	}
	<-m.exited
}
