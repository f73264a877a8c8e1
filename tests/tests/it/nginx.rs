//! Runs nginx in a service's folder.

use std::net::{SocketAddr, TcpStream};

use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::{tools, wait};

use crate::mqtt::TIMEOUT;
use crate::mqtt::clients::spawn;

/// Starts nginx with the contents of its `stream` and `http` blocks, and waits until it listens.
pub(crate) fn start(service: &Service, stream: &str, http: &str, addresses: &[SocketAddr]) -> Process {
    tools::require_programs(&["nginx"]);
    let config = format!(
        "load_module /usr/lib/nginx/modules/ngx_stream_module.so;
        daemon off; master_process off; pid nginx.pid; events {{}}
        stream {{ {stream} }}
        http {{
            access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
            scgi_temp_path tmp; uwsgi_temp_path tmp;
            {http}
        }}"
    );
    std::fs::write(service.folder().join("nginx.conf"), config).unwrap();
    let process = spawn(service, "nginx -e stderr -c nginx.conf -p", &[service.folder().to_str().unwrap()]);
    for address in addresses {
        wait::until("nginx", TIMEOUT, || TcpStream::connect(address).ok());
    }
    process
}
