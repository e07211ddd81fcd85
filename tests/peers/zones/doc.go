// Package zones is a network of distant zones on one machine, over which the kernel's own TCP runs.
//
// Each zone is a network namespace with one address and one TUN device. This process carries the packets between the
// devices, so the kernel needs no netem. Each direction between two zones is a link with a delay, a rate and a queue of
// its own. The process itself reaches all zones without a delay or a limit.
//
// The namespaces have no names and no route to the machine's network. They vanish with their last process. The package
// needs Linux, root, and the programs ip and nsenter.
package zones
