// The part of noVNC that the console uses; the package has no types.
declare module "@novnc/novnc" {
  export default class Rfb extends EventTarget {
    /** The channel needs the properties of a WebSocket. */
    constructor(target: HTMLElement, channel: object);
    background: string;
    scaleViewport: boolean;
    showDotCursor: boolean;
    sendKey(keysym: number, code: string, down: boolean): void;
    focus(options?: FocusOptions): void;
  }
}
