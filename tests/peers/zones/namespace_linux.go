package zones

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// isolatedVariable holds the ID of the process that Isolate has restarted.
	isolatedVariable = "FLOTILLA_PEERS_ISOLATED"
	threadNamespace  = "/proc/thread-self/ns/net"
)

// Isolate restarts this program in an empty network namespace. There, the same call returns nil. A running program
// could move only one of its threads.
func Isolate() error {
	pid := strconv.Itoa(os.Getpid())
	if os.Getenv(isolatedVariable) == pid {
		return nil
	}
	program, err := os.Executable()
	if err := errors.Join(err, os.Setenv(isolatedVariable, pid)); err != nil {
		return err
	}
	return inNamespace(nil, func() error { return syscall.Exec(program, os.Args, os.Environ()) })
}

// inNamespace calls f in a network namespace, or in a new one if that is nil. The sockets, devices and processes that f
// creates stay there.
func inNamespace(namespace *os.File, f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	home, err := os.Open(threadNamespace)
	if err != nil {
		return err
	}
	defer home.Close()
	if namespace == nil {
		err = unix.Unshare(unix.CLONE_NEWNET)
	} else {
		err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET)
	}
	if err != nil {
		return fmt.Errorf("enter a network namespace, which needs root: %w", err)
	}
	err = f()
	if err := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); err != nil {
		panic(fmt.Sprint("a thread cannot return to its network namespace: ", err))
	}
	return err
}

// newNamespace creates a network namespace whose device has the given address.
func newNamespace(host string) (namespace, device *os.File, err error) {
	err = inNamespace(nil, func() (err error) {
		if namespace, err = os.Open(threadNamespace); err == nil {
			device, err = openDevice(host)
		}
		return err
	})
	return namespace, device, err
}

// openDevice creates a TUN device with the given address in the namespace of this thread.
func openDevice(host string) (*os.File, error) {
	const path, name = "/dev/net/tun", "zones"
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, errors.Join(fmt.Errorf("create a TUN device: %w", err), unix.Close(fd))
	}
	device := os.NewFile(uintptr(fd), path)
	// The route sets the congestion control, because the default differs between machines.
	setUp := exec.Command("ip", "-batch", "-")
	setUp.Stdin = strings.NewReader(fmt.Sprintf(`link set lo up
		link set %[1]s mtu %[2]d txqueuelen %[3]d up
		address add %[4]s/32 dev %[1]s
		route add %[5]s0/24 dev %[1]s congctl cubic
`, name, mtu, packetsMax, host, subnet))
	if out, err := setUp.CombinedOutput(); err != nil {
		return nil, errors.Join(fmt.Errorf("ip: %w: %s", err, out), device.Close())
	}
	return device, nil
}
