package devcontrol

// Action says what a request does.
type Action string

// These are the actions.
const (
	Add   Action = "add"
	Kill  Action = "kill"
	Start Action = "start"
)

// Request is one command for a cluster.
type Request struct {
	Action Action `json:"action"`
	// Count is the number of nodes to add.
	Count int `json:"count,omitempty"`
	// Node is the name or the number of the node to kill or to start.
	Node string `json:"node,omitempty"`
	// ServerPort is the port of --server, if the user has chosen the cluster that way. The cluster refuses the request
	// unless one of its nodes has that gRPC port.
	ServerPort int `json:"server_port,omitempty"`
}

// response is one message to the client. It has either a line of output, or the outcome.
type response struct {
	Line string `json:"line,omitempty"`
	// IsLast is true for the outcome, whose Error is empty after a success.
	IsLast bool   `json:"last,omitempty"`
	Error  string `json:"error,omitempty"`
}
