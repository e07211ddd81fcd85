package protocol

// UnreadTrailer is a key in the gRPC trailer of a Batch stream. It means that the stream has ended because the node had
// no memory for a message. The node has answered all requests that it has read, so the unanswered ones had no effect.
const UnreadTrailer = "flotilla-unread"
