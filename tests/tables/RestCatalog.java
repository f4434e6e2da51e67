import java.net.InetSocketAddress;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.jdbc.JdbcCatalog;
import org.apache.iceberg.rest.RESTCatalogAdapter;
import org.apache.iceberg.rest.RESTCatalogServlet;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.server.Server;

/** Iceberg's own REST catalog on loopback. Arguments: port, directory. */
public class RestCatalog {
    public static void main(String[] args) throws Exception {
        var catalog = new JdbcCatalog();
        catalog.setConf(new Configuration());
        catalog.initialize("test", Map.of("uri", "jdbc:sqlite:" + args[1] + "/catalog.db", "warehouse", "file://" + args[1], "clients", "1"));
        var context = new ServletContextHandler();
        context.addServlet(new RESTCatalogServlet(new RESTCatalogAdapter(catalog)), "/*");
        var server = new Server(new InetSocketAddress("127.0.0.1", Integer.parseInt(args[0])));
        server.setHandler(context);
        server.start();
        server.join();
    }
}
