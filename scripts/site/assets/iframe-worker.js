// Browsers refuse to start a web worker from a file:// URL, so there the search runs in a hidden frame instead.
// Zensical recognises this file by its name, and would otherwise load such a shim from a CDN.
if (location.protocol === "file:") {
  window.Worker = class {
    constructor(url) {
      this.frame = Object.assign(document.createElement("iframe"), { hidden: true });
      this.loaded = new Promise((resolve) => {
        this.frame.onload = () => {
          const scope = this.frame.contentWindow;
          scope.postMessage = (data) => this.onmessage?.({ data: structuredClone(data) });
          const script = Object.assign(scope.document.createElement("script"), { src: url });
          script.onload = () => resolve(scope);
          scope.document.head.append(script);
        };
      });
      document.body.append(this.frame);
    }

    postMessage(message) {
      const data = structuredClone(message);
      this.loaded.then((scope) => scope.dispatchEvent(new scope.MessageEvent("message", { data })));
    }

    terminate() {
      this.frame.remove();
    }
  };
}
