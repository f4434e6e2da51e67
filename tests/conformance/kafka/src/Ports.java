package harness;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** Keeps listeners and clients on loopback ports of this run. */
public final class Ports {
    static final String HOST = "127.0.0.1";
    private static final Set<Integer> ALLOCATED = ConcurrentHashMap.newKeySet();
    /** Bound, but not listening: it refuses connections, and no other program can take its port. */
    private static final Socket REFUSING = new Socket();
    /** Below the ephemeral ports, which a client could take while a broker is stopped. */
    private static int next = Integer.getInteger("harness.ports");

    /** No port is used twice, so a client of an earlier test cannot reach a new cluster. */
    static synchronized int allocate() {
        while (!isFree(next)) {
            next++;
        }
        ALLOCATED.add(next);
        return next++;
    }

    public static synchronized int refusing() throws IOException {
        if (!REFUSING.isBound()) {
            REFUSING.bind(new InetSocketAddress(HOST, 0));
        }
        return REFUSING.getLocalPort();
    }

    public static InetSocketAddress forListener(InetSocketAddress wanted) {
        return new InetSocketAddress(HOST, wanted.getPort() == 0 ? allocate() : wanted.getPort());
    }

    /** Some tests connect to fixed ports or to another host, and assume that nothing listens there. */
    public static InetSocketAddress forClient(InetSocketAddress wanted) throws IOException {
        boolean isLoopback = !wanted.isUnresolved() && wanted.getAddress().isLoopbackAddress();
        return isLoopback && ALLOCATED.contains(wanted.getPort()) ? wanted : new InetSocketAddress(HOST, refusing());
    }

    private static boolean isFree(int port) {
        try (var socket = new ServerSocket()) {
            socket.bind(new InetSocketAddress(HOST, port));
            return true;
        } catch (IOException inUse) {
            return false;
        }
    }
}
