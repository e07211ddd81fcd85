package serve

import (
	"net"
	"os"
)

// notify sends a state to the service manager, if one is listening. That is the case in a systemd unit with
// Type=notify. See sd_notify(3) for the states.
func notify(state string) error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.Write([]byte(state))
	return err
}
